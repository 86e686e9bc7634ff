package h2

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestMovesLoseNothing(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, sides := range []string{"both ours", "x/net client", "x/net server"} {
		t.Run(sides, func(t *testing.T) {
			rapid.Check(t, func(t *rapid.T) {
				if problem := converse(t, sides, nil); problem != "" {
					t.Fatal(problem)
				}
			})
		})
	}
}

// The traffic alone has to reveal these faults: with a plant, converse compares no fields.
func TestRandomTrafficFindsPlantedFaults(t *testing.T) {
	for name, plant := range map[string]func(*State){
		"credit":        func(s *State) { s.RecvCredit = 0 },
		"padding":       func(s *State) { s.Data.Padding = 0 },
		"frame":         func(s *State) { s.Frame = nil },
		"decoder table": func(s *State) { s.Decoder.Table = nil },
		"size update":   func(s *State) { s.Encoder.Resized, s.Encoder.Cleared = false, false },
		"trailers": func(s *State) {
			for i := range s.Streams {
				s.Streams[i].Trailers = nil
			}
		},
	} {
		problems, found := rapid.Custom(func(t *rapid.T) string { return converse(t, "x/net client", plant) }), false
		for seed := 0; seed < 3000 && !found; seed++ {
			found = problems.Example(seed) != ""
		}
		if !found {
			t.Errorf("the loss of the %s was not found", name)
		}
	}
}

// conversation is the model. It has the sent and the arrived part of each message.
type conversation struct {
	t       *rapid.T
	plant   func(*State)
	calls   []*call // the stream ID is 2*index + 1
	problem string  // the first one
}

const mostCalls = 8

type call struct {
	id            uint32
	sent, arrived [2]message // by the side that sends: 0 is the client
	reset         bool
}

type message struct {
	head, trailers string
	bytes          int
	ended          bool
}

// party is one side of a conversation.
type party interface {
	open() bool
	sendFields(id uint32, fields []Field, trailers, end bool)
	sendData(id uint32, p []byte, end bool) int // returns how many bytes it took
	reset(id uint32)
	act() // does something that is special to the implementation
	relax()
	output(most int) []byte
	receive(p []byte)
	windows() (send, recv int64)
}

// converse runs random traffic and returns the first problem, or "".
func converse(t *rapid.T, sides string, plant func(*State)) string {
	w := &conversation{t: t, plant: plant}
	var parties [2]party
	for side, foreign := range []string{"x/net client", "x/net server"} {
		if sides == foreign {
			parties[side] = newFramerParty(w, side)
		} else {
			parties[side] = newMovingParty(w, side)
		}
	}
	for i := 0; i < 300 && w.problem == ""; i++ {
		side := w.pick(0, 1)
		w.step(parties[side], parties[1-side], side)
	}
	w.finish(parties)
	return w.problem
}

func (w *conversation) pick(values ...int) int { return rapid.SampledFrom(values).Draw(w.t, "") }

func (w *conversation) require(ok bool, format string, a ...any) {
	if !ok && w.problem == "" {
		w.problem = fmt.Sprintf(format, a...)
	}
}

func (w *conversation) step(p, other party, side int) {
	switch action := w.pick(0, 1, 2, 0, 1, 2, 0, 1, 0, 1, 3, 3, 4); {
	case action == 0:
		other.receive(p.output(w.pick(1<<20, 9, 1, 10, 3, 30, 200, 5000, 1<<20)))
	case action == 1:
		p.act()
	case action == 3 && side == 0 && p.open():
		w.calls = append(w.calls, &call{id: uint32(2*len(w.calls) + 1)})
		w.send(p, side, w.calls[len(w.calls)-1], w.pick(0, 0, 0, 1) == 1)
	case len(w.calls) > 0:
		c := w.calls[len(w.calls)-1-w.pick(0, 1, 2, 3, 5)%len(w.calls)]
		if action != 4 {
			w.send(p, side, c, w.pick(0, 0, 0, 1) == 1)
		} else if !c.reset && c.arrived[0].head != "" && !c.sent[side].ended {
			c.reset = true
			p.reset(c.id)
		}
	}
}

// send continues the message of a side.
func (w *conversation) send(p party, side int, c *call, end bool) {
	m := &c.sent[side]
	switch {
	case c.reset || m.ended || side == 1 && c.arrived[0].head == "":
		return
	case m.head == "":
		pseudo := [][]Field{{{":method", "POST"}, {":scheme", "https"}, {":path", "/a"}}, {{":status", "200"}}}[side]
		fields := w.fields()
		m.head = fieldText(fields)
		p.sendFields(c.id, append(pseudo, fields...), false, end)
	case end && w.pick(0, 1) == 0:
		fields := w.fields()
		m.trailers = fieldText(fields)
		p.sendFields(c.id, fields, true, true)
	default:
		data := bodyAt(c.id, m.bytes, w.pick(5, 300, 40_000, 1, 90_000))
		n := p.sendData(c.id, data, end)
		m.bytes, end = m.bytes+n, end && n == len(data)
	}
	m.ended = end
}

// fields returns fields that recur, so that the tables of HPACK fill and evict.
func (w *conversation) fields() (fields []Field) {
	for range w.pick(3, 1, 6) {
		name := []string{"accept", "via", "x-own"}[w.pick(0, 1, 2)]
		fields = append(fields, Field{name, "\xff" + string(bytes.Repeat([]byte("v"), w.pick(1, 2, 60, 700, 900, 2500)))})
	}
	return fields
}

var bodyPattern = func() (p [100_000]byte) {
	for i := range p {
		p[i] = byte(i % 251)
	}
	return p
}()

func bodyAt(id uint32, offset, n int) []byte { return bodyPattern[(int(id)+offset)%251:][:n] }

// arrived records a part of the message of a side.
func (w *conversation) arrived(side int, id uint32, fields []Field, data []byte, end bool) {
	m := &w.calls[id/2].arrived[side]
	w.require(!m.ended && bytes.Equal(data, bodyAt(id, m.bytes, len(data))), "stream %d: wrong data at byte %d", id, m.bytes)
	if m.head == "" {
		m.head = fieldText(fields)
	} else {
		m.trailers = fieldText(fields)
	}
	m.bytes, m.ended = m.bytes+len(data), end
}

// finish ends all messages, and compares messages and windows.
func (w *conversation) finish(parties [2]party) {
	for busy := true; busy && w.problem == ""; {
		busy = false
		for side, p := range parties {
			p.relax()
			for _, c := range w.calls {
				w.send(p, side, c, true)
			}
			out := p.output(1 << 30)
			parties[1-side].receive(out)
			busy = busy || len(out) > 0
		}
	}
	for _, c := range w.calls {
		complete := c.sent == c.arrived && c.sent[0].ended && c.sent[1].ended
		w.require(c.reset || complete, "stream %d: sent %.20v, got %.20v", c.id, c.sent, c.arrived)
	}
	for side, p := range parties {
		send, _ := p.windows()
		_, recv := parties[1-side].windows()
		w.require(send == recv, "side %d may send %d bytes, and its peer expects %d", side, send, recv)
	}
}

// movingParty is a Conn that moves at random moments.
type movingParty struct {
	w    *conversation
	side int
	c    *Conn
	now  Now
}

func newMovingParty(w *conversation, side int) *movingParty {
	p := &movingParty{w: w, side: side}
	p.c = New(&Config{Client: side == 0, ConnWindow: uint32(w.pick(200_000, 0, defaultWindow)), StreamWindow: 150_000}, p)
	return p
}

func (p *movingParty) act() {
	switch p.w.pick(0, 0, 1, 0, 2, 0, 3, 4, 0, 5) {
	case 0:
		p.move()
	case 1:
		if ids := idsOf(&p.c.streams); len(ids) > 0 {
			s := p.c.Stream(ids[p.w.pick(0, 1, 2, 3)%len(ids)])
			s.Tunnel()
			if s.Paused() {
				p.c.Resume(s)
			} else {
				p.c.Pause(s)
			}
		}
	case 2:
		p.c.HoldEnds(!p.c.endsHeld)
	case 3:
		p.now += time.Duration(p.w.pick(1, 20, 4000)) * time.Millisecond
	case 4:
		p.c.Ping()
	case 5: // a drain would refuse requests that are on their way
		if n := len(p.w.calls); n == mostCalls && p.w.calls[n-1].arrived[0].head != "" {
			p.c.Drain()
		}
	}
}

// move replaces the Conn by one in a process with another clock.
func (p *movingParty) move() {
	if !p.c.CanExport() {
		return
	}
	before, size := movingFields(p.c, p.now), p.c.Size()
	s, err := throughJSON(p.c.Export(p.now))
	if err != nil {
		p.w.t.Fatal(err)
	}
	p.w.require(s.Size() <= size, "the state has %d bytes, more than the announced %d", s.Size(), size)
	if p.w.plant != nil {
		p.w.plant(s)
	}
	p.now = time.Duration(p.w.pick(0, 7, 1e6)) * time.Millisecond
	p.c = Import(s, p, p.now)
	if after := movingFields(p.c, p.now); p.w.plant == nil {
		p.w.require(before == after, "a move changed\n%s\nto\n%s", before, after)
	}
}

func (p *movingParty) open() bool {
	if p.c.GoingAway() || len(p.w.calls) >= mostCalls {
		return false
	}
	_, err := p.c.Open(nil, false)
	return err == nil
}

func (p *movingParty) sendFields(id uint32, fields []Field, trailers, end bool) {
	s := p.c.Stream(id)
	p.w.require(s != nil, "stream %d is lost", id)
	if s == nil {
		return
	}
	if trailers {
		p.c.BeginTrailers(s)
	} else {
		p.c.BeginHead(s)
	}
	for _, f := range fields {
		p.c.Field(f.Name, f.Value)
	}
	p.w.require(!p.c.CanExport(), "CanExport inside a header section")
	p.c.EndHead(end)
}

func (p *movingParty) sendData(id uint32, data []byte, end bool) int {
	if s := p.c.Stream(id); s != nil {
		p.c.Write(s, data, end)
	}
	return len(data)
}

func (p *movingParty) reset(id uint32) {
	if s := p.c.Stream(id); s != nil {
		p.c.Reset(s, Cancel)
	}
}

func (p *movingParty) relax() {
	p.move()
	p.c.HoldEnds(false)
	p.c.Each(p.c.Resume)
}

func (p *movingParty) output(most int) []byte {
	out := p.c.Output()
	out = bytes.Clone(out[:min(most, len(out))])
	p.c.Advance(len(out))
	return out
}

func (p *movingParty) receive(in []byte) {
	err := p.c.Receive(in, p.now)
	p.w.require(err == nil, "side %d: %v", p.side, err)
}

func (p *movingParty) windows() (send, recv int64) {
	c := p.c
	p.w.require(c.Streams() == 0, "side %d has %d streams left", p.side, c.Streams())
	p.w.require(c.recvWindow+c.recvCredit == int64(c.config.ConnWindow), "side %d has lost a part of its window", p.side)
	return c.sendWindow, c.recvWindow
}

func (p *movingParty) Head(s *Stream, h *Head, end bool) {
	p.w.arrived(1-p.side, s.id, h.Fields, nil, end)
}
func (p *movingParty) Data(s *Stream, b []byte, end bool) { p.w.arrived(1-p.side, s.id, nil, b, end) }
func (p *movingParty) Trailers(s *Stream, f []Field)      { p.w.arrived(1-p.side, s.id, f, nil, true) }
func (p *movingParty) StreamWritable(*Stream)             {}

func (p *movingParty) Closed(s *Stream, err error) {
	p.w.require(err == nil || p.w.calls[s.id/2].reset, "side %d, stream %d: %v", p.side, s.id, err)
}

func (p *movingParty) Refused(id uint32, _ *Head, err *StreamError) {
	p.w.require(false, "stream %d: %v", id, err)
}

// framerParty consists of the Framer and the HPACK of x/net. It pads, splits header blocks,
// resizes both tables, and checks flow control.
type framerParty struct {
	w              *conversation
	side           int
	in, out, block bytes.Buffer
	framer         *http2.Framer
	encoder        *hpack.Encoder
	decoder        *hpack.Decoder

	preface    int              // bytes to skip
	send, recv map[uint32]int64 // windows by stream ID, less their initial size
	tableSizes []uint32         // in SETTINGS that are not acknowledged
	tableSize  uint32
	updateDue  bool // the next header block has to begin with a size update
}

func newFramerParty(w *conversation, side int) *framerParty {
	p := &framerParty{w: w, side: side, send: map[uint32]int64{}, recv: map[uint32]int64{}, tableSize: tableSize}
	p.framer, p.encoder, p.decoder = http2.NewFramer(&p.out, &p.in), hpack.NewEncoder(&p.block), hpack.NewDecoder(tableSize, nil)
	if side == 0 {
		p.out.WriteString(Preface)
	} else {
		p.preface = len(Preface)
	}
	p.announce(tableSize)
	return p
}

func (p *framerParty) announce(size uint32) {
	p.tableSizes = append(p.tableSizes, size)
	_ = p.framer.WriteSettings(http2.Setting{ID: http2.SettingHeaderTableSize, Val: size})
}

func (p *framerParty) act() {
	if size := p.w.pick(-1, -1, -1, -1, tableSize, 0, 1000, -1); size >= 0 {
		p.announce(uint32(size))
	} else if p.w.pick(0, 0, 0, 1) == 1 {
		p.relax()
	}
}

func (p *framerParty) relax() {
	for _, id := range slices.Sorted(maps.Keys(p.recv)) {
		if n := -p.recv[id]; n > 0 {
			_ = p.framer.WriteWindowUpdate(id, uint32(n))
			p.recv[id] = 0
		}
	}
}

func (p *framerParty) open() bool { return len(p.w.calls) < mostCalls }

func (p *framerParty) sendFields(id uint32, fields []Field, _, end bool) {
	p.block.Reset()
	if size := p.w.pick(-1, -1, -1, tableSize, 777, -1, 0, 31); size >= 0 {
		p.encoder.SetMaxDynamicTableSize(uint32(size))
	}
	for _, f := range fields {
		_ = p.encoder.WriteField(hpack.HeaderField{Name: f.Name, Value: f.Value})
	}
	first := p.block.Next(p.w.pick(8000, 2, 50))
	_ = p.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: first, EndStream: end, EndHeaders: p.block.Len() == 0})
	for p.block.Len() > 0 {
		next := p.block.Next(8000)
		_ = p.framer.WriteContinuation(id, p.block.Len() == 0, next)
	}
}

func (p *framerParty) sendData(id uint32, data []byte, end bool) int {
	room := int(min(frameSize, defaultWindow+min(p.send[0], p.send[id])))
	var padding []byte
	if pad := p.w.pick(20, -1, 0, 255); pad >= 0 && pad+1 < room {
		padding, room = make([]byte, pad), room-pad-1
	}
	n, before := min(len(data), room), p.out.Len()
	if n > 0 {
		_ = p.framer.WriteDataPadded(id, end && n == len(data), data[:n], padding)
		length := int64(p.out.Len() - before - headerLen)
		p.send[0], p.send[id] = p.send[0]-length, p.send[id]-length
	}
	return n
}

func (p *framerParty) reset(id uint32)        { _ = p.framer.WriteRSTStream(id, http2.ErrCodeCancel) }
func (p *framerParty) output(most int) []byte { return p.out.Next(most) }

func (p *framerParty) windows() (send, recv int64) {
	return defaultWindow + p.send[0], defaultWindow + p.recv[0]
}

func (p *framerParty) receive(in []byte) {
	skip := min(p.preface, len(in))
	p.preface -= skip
	p.in.Write(in[skip:])
	for p.in.Len() >= headerLen && p.in.Len() >= headerLen+int(binary.BigEndian.Uint32(p.in.Bytes())>>8) && p.w.problem == "" {
		f, err := p.framer.ReadFrame()
		p.w.require(err == nil, "x/net: %v", err)
		if err == nil {
			p.onFrame(f, f.Header().StreamID)
		}
	}
}

func (p *framerParty) onFrame(f http2.Frame, id uint32) {
	switch f := f.(type) {
	case *http2.HeadersFrame:
		p.onBlock(id, f.HeaderBlockFragment(), f.StreamEnded())
	case *http2.DataFrame:
		p.recv[0], p.recv[id] = p.recv[0]-int64(f.Length), p.recv[id]-int64(f.Length)
		p.w.require(min(p.recv[0], p.recv[id]) >= -defaultWindow, "stream %d exceeds a window", id)
		p.w.arrived(1-p.side, id, nil, f.Data(), f.StreamEnded())
	case *http2.WindowUpdateFrame:
		p.send[id] += int64(f.Increment)
	case *http2.RSTStreamFrame:
		p.w.require(p.w.calls[id/2].reset, "stream %d was reset: %v", id, f.ErrCode)
	case *http2.GoAwayFrame:
		p.w.require(f.ErrCode == http2.ErrCodeNo, "GOAWAY %v", f.ErrCode)
	case *http2.PingFrame:
		_ = p.framer.WritePing(true, f.Data)
	case *http2.SettingsFrame:
		if !f.IsAck() {
			_ = p.framer.WriteSettingsAck()
			return
		}
		p.updateDue = p.updateDue || p.tableSizes[0] != p.tableSize
		p.tableSize, p.tableSizes = p.tableSizes[0], p.tableSizes[1:]
		p.decoder.SetAllowedMaxDynamicTableSize(p.tableSize)
	}
}

func (p *framerParty) onBlock(id uint32, block []byte, end bool) {
	p.w.require(!p.updateDue || block[0]>>5 == 1, "stream %d lacks the size update", id)
	p.updateDue = false
	decoded, err := p.decoder.DecodeFull(block)
	p.w.require(err == nil, "x/net: %v", err)
	var fields []Field
	for _, f := range decoded {
		if !f.IsPseudo() {
			fields = append(fields, Field{f.Name, f.Value})
		}
	}
	p.w.arrived(1-p.side, id, fields, nil, end)
}
