package h2

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2/hpack"
)

// fieldDecisions says for each field what a move does with it. movingFields compares those of
// the first list.
var fieldDecisions = map[reflect.Type]struct{ equal, converted, dropped string }{
	reflect.TypeFor[Conn](): {
		equal: "nextID lastID prefaceRead settingsReceived recvWindow recvCredit sendWindow windowDebt settingsAcked peerStreams " +
			"peerWindow peerConnect peerHeaderList goawayReceived peerProcessed pongs draining endsHeld overtaken equalShares",
		converted: "config streams started partialFrame data decoder budget output outputWritten encoder senders resetStreams " +
			"resetCount lastAccepted prioritized earlyPriorities",
		// see CanExport
		dropped: "spares handler now err finished retired block section transportFailed allowance lastData batch hasExpired " +
			"goawayCode hasGoawayCode",
	},
	reflect.TypeFor[Stream](): {
		equal:     "id recvWindow recvTarget recvCredit pausedBytes length received sendWindow sent priority",
		converted: "flags openedAt queue trailers next prev",
		dropped:   "Owner batch recvExtra",
	},
	reflect.TypeFor[Config](): {equal: "Client Streams StreamWindow ConnWindow HeaderList Fields Resets Control Connect"},
	reflect.TypeFor[Budget](): {equal: "tokens", converted: "spanStart opened resets cancelsPaidAt refilledAt"},
	reflect.TypeFor[data]():   {equal: "left pad", converted: "stream end"},
	reflect.TypeFor[encoder](): {
		equal: "shared resized cleared", converted: "max started", dropped: "entries hashes first count size seen recent",
	},
}

func TestEveryFieldHasADecisionOnMoves(t *testing.T) {
	for typ, d := range fieldDecisions {
		var have []string
		for f := range typ.Fields() {
			have = append(have, f.Name)
		}
		listed := strings.Fields(d.equal + " " + d.converted + " " + d.dropped)
		slices.Sort(have)
		slices.Sort(listed)
		if !slices.Equal(have, listed) {
			t.Errorf("%v has the fields\n%v\nand decisions on\n%v\nadd a new field to State, or list it as dropped", typ, have, listed)
		}
	}
}

// movingFields describes the fields of c that a move must not change.
func movingFields(c *Conn, now Now) string {
	var b strings.Builder
	add := func(pointers ...any) {
		for _, p := range pointers {
			v := reflect.ValueOf(p).Elem()
			for name := range strings.FieldsSeq(fieldDecisions[v.Type()].equal) {
				fmt.Fprintf(&b, "%s=%v ", name, v.FieldByName(name))
			}
		}
	}
	add(c, c.config, &c.budget, &c.data, &c.encoder)
	fmt.Fprintln(&b, c.pending(), c.Partial(), c.Done(), c.Available(), c.lastAccepted != nil, max(0, c.budget.cancelsPaidAt-now))
	for id := uint32(1); id < 2*mostCalls; id += 2 {
		fmt.Fprint(&b, c.mayIgnore(id), " ")
	}
	for _, id := range idsOf(&c.streams) {
		s := c.streams.get(id)
		flags := s.flags &^ sending
		if s.has(sendEnd) {
			flags &^= endQueued | hasTrailers
		}
		add(s)
		fmt.Fprintln(&b, flags, s.Buffered(), min(now-s.openedAt, Hasty))
	}
	return b.String()
}

func throughJSON(s *State) (*State, error) {
	text, err := json.Marshal(s)
	if err != nil {
		return nil, err
	}
	moved := new(State)
	if err := json.Unmarshal(text, moved); err != nil {
		return nil, err
	}
	return moved, moved.Check()
}

func moved(t testing.TB, c *Conn, from, to Now) *Conn {
	t.Helper()
	h := c.handler
	s, err := throughJSON(c.Export(from))
	if err != nil {
		t.Fatal(err)
	}
	return Import(s, h, to)
}

// busyPair has a stream with a paused request, and a response with queued data and trailers.
func busyPair(t testing.TB) *pair {
	p := newPair(t, allBytes)
	p.sh.onHead = func(s *Stream, _ *Head, _ bool) { p.server.Pause(s) }
	p.client.Write(p.request(post("accept", "a", "accept", "a", "content-length", "9")...), []byte("hello"), false)
	p.run()
	s := p.server.Stream(1)
	sendHead(p.server, s, false, ":status", "200")
	p.server.HoldEnds(true)
	p.server.Write(s, []byte("body"), false)
	p.server.BeginTrailers(s)
	p.server.Field("grpc-status", "0")
	p.server.EndHead(true)
	return p
}

func TestExportedConnIgnoresAllCalls(t *testing.T) {
	p := busyPair(t)
	c, s := p.server, p.server.Stream(1)
	p.sh.take()
	c.Export(0)
	_ = c.Receive(appendFrame(nil, 0, frameSettings, 0, 0), 0)
	sendHead(c, s, false, ":status", "200")
	c.Write(s, []byte("a"), true)
	c.Resume(s)
	c.Reset(s, Cancel)
	c.Ping()
	c.Drain()
	c.DrainNow()
	c.HoldEnds(false)
	c.CountReset()
	c.Advance(1)
	c.Close(NoError)
	c.Fail(ErrNoStream)
	if calls := p.sh.take(); calls != "" || c.output != nil || c.Output() != nil || c.Streams() > 0 || !c.Done() || c.CanExport() {
		t.Errorf("the connection lives: calls %q, output %v, %d streams", calls, c.output, c.Streams())
	}
}

func TestImportedStreamKeepsItsContentLength(t *testing.T) {
	p := busyPair(t)
	p.server = moved(t, p.server, 0, 0)
	p.sh.take()
	p.client.Write(p.client.Stream(1), []byte("!"), true)
	p.run()
	want(t, "events", p.sh.take(), "1 closed reset stream: PROTOCOL_ERROR: content does not have its announced length")
}

func TestMovesDoNotRenewBudgets(t *testing.T) {
	const from, to = time.Hour, time.Second
	c := New(&Config{Control: 100, Resets: 2}, newRecorder())
	_ = c.Receive(nil, from)
	for !c.budget.Spend(from, 100) {
	}
	for range 250 {
		c.budget.Cancel(from, from)
	}
	c.budget.Reset(from, 2, 2)
	b := moved(t, c, from+50*time.Millisecond, to).budget
	if late := b; !b.Spend(to, 100) || late.Spend(to+50*time.Millisecond, 100) {
		t.Error("the next empty frame is not due 100 ms after the last one")
	}
	if late := b; !b.Reset(to+9900*time.Millisecond, 1, 2) || late.Reset(to+9950*time.Millisecond, 1, 2) {
		t.Error("the resets do not count for 10 s")
	}
	if got := b.cancelsPaidAt - to; got != 2450*time.Millisecond {
		t.Errorf("the cancellations are paid for after %v", got)
	}
}

func TestDecoderKeepsItsLimit(t *testing.T) {
	for limit, want := range map[uint32]uint32{0: 0, 31: 0, 32: 32, 33: 33, 777: 777, 4095: 4095, 4096: 4096} {
		d := hpack.NewDecoder(tableSize, nil)
		if err := (&DecoderState{Limit: limit}).restore(d); err != nil {
			t.Fatal(err)
		}
		if got := exportDecoder(d).Limit; got != want {
			t.Errorf("limit %d: got %d, want %d", limit, got, want)
		}
	}
}

// idleServers returns a function that creates a server after a browser's request.
func idleServers(t testing.TB) func() *Conn {
	var block bytes.Buffer
	for e, i := hpack.NewEncoder(&block), 0; i < len(browser); i += 2 {
		_ = e.WriteField(hpack.HeaderField{Name: browser[i], Value: browser[i+1]})
	}
	in := appendFrame([]byte(Preface), 0, frameSettings, 0, 0)
	in = append(appendFrame(in, block.Len(), frameHeaders, flagEndHeaders|flagEndStream, 1), block.Bytes()...)
	h := newRecorder()
	h.quiet = true
	return func() *Conn {
		c := New(&Config{}, h)
		if err := c.Receive(in, 0); err != nil {
			t.Fatal(err)
		}
		sendHead(c, c.Stream(1), true, ":status", "200", "content-type", "text/html")
		c.Advance(len(c.Output()))
		return c
	}
}

func TestImportedConnIsNoLargerThanANativeOne(t *testing.T) {
	size := func(create func() *Conn) int64 {
		var conns [2000]*Conn
		heap := func() int64 {
			var m runtime.MemStats
			runtime.GC()
			runtime.GC() // empties the pools
			runtime.ReadMemStats(&m)
			return int64(m.HeapAlloc)
		}
		before := heap()
		for i := range conns {
			conns[i] = create()
		}
		defer runtime.KeepAlive(&conns)
		return (heap() - before) / int64(len(conns))
	}
	idle := idleServers(t)
	native, imported := size(idle), size(func() *Conn { return moved(t, idle(), 0, 0) })
	t.Logf("native: %d bytes, imported: %d", native, imported)
	if imported > native+32 { // for noise
		t.Error("the imported connection is larger")
	}
}

func BenchmarkMoveIdle(b *testing.B) {
	c := idleServers(b)()
	h := c.handler
	b.ReportAllocs()
	for b.Loop() {
		s := c.Export(0)
		if err := s.Check(); err != nil {
			b.Fatal(err)
		}
		c = Import(s, h, 0)
	}
}

func TestCheckNamesTheInvalidKey(t *testing.T) {
	for key, damage := range map[string]func(*State){
		"settings.streams": func(s *State) { s.Settings.Streams = 1 << 31 },
		"preface_left":     func(s *State) { s.PrefaceLeft = 25 },
		"frame":            func(s *State) { s.Frame = appendFrame(nil, 0, framePing, 0, 0) },
		"data.stream":      func(s *State) { s.Data = DataState{Stream: 3, Content: 1} },
		"decoder.table":    func(s *State) { s.Decoder.Table = []byte{0x40, 5} },
		"recv_window":      func(s *State) { s.RecvCredit++ },
		"streams[1]: id":   func(s *State) { s.Streams = append(s.Streams, s.Streams[0]) },
		"paused_bytes":     func(s *State) { s.Streams[0].Paused = false },
		"end_sent":         func(s *State) { s.Streams[0].EndSent = true },
	} {
		s := busyPair(t).server.Export(0)
		damage(s)
		if err := s.Check(); err == nil || !strings.Contains(err.Error(), ": "+key+" ") {
			t.Errorf("%s: got %v", key, err)
		}
	}
}

// FuzzState moves any state that passes Check once more, and continues it.
func FuzzState(f *testing.F) {
	p := busyPair(f)
	for _, c := range []*Conn{p.client, p.server, idleServers(f)(), New(&Config{}, p.sh)} {
		text, _ := json.Marshal(c.Export(0))
		f.Add(text, append(appendFrame(appendWindow(nil, 1, 5000), 4, frameData, flagEndStream, 1), "1234"...))
	}
	f.Fuzz(func(t *testing.T, text, in []byte) {
		var s State
		if json.Unmarshal(text, &s) != nil || s.Check() != nil {
			return
		}
		c := Import(&s, newRecorder(), 0)
		c = moved(t, c, 0, time.Hour)
		_ = c.Receive(in, time.Hour)
		c.HoldEnds(false)
		c.Each(c.Resume)
		c.Each(func(s *Stream) { c.Write(s, in, true) })
		output(c)
		c.Each(func(s *Stream) { c.Reset(s, Cancel) })
		if c.CanExport() {
			c.Export(time.Hour)
		}
	})
}
