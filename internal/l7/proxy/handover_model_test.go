package proxy

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// The model of a handover: clients and backends cannot tell it from none. Clients of each protocol send random requests to
// backends of each protocol, while two proxies pass all connections back and forth. Each request spans at least one move.

// shuttle is the two proxies.
type shuttle struct {
	t         *testing.T
	labs      [2]*lab
	plain     string // address of the listener without TLS
	authority authority
	log       *os.File
	document  string
	reloads   *reloads // nil: the configuration stays
	panics    panicCounter
	rounds    atomic.Int64    // how often a proxy has become empty
	lastSeed  atomic.Uint64   // of the newest request's script
	tamper    func(*Handover) // plants a fault
	ctx       context.Context // ends at the first violation
	fail      context.CancelCauseFunc

	mu     sync.Mutex
	wanted map[string][2]int // by target: the bytes of both bodies
}

const shuttleDocument = `
listeners:
  web: { bind: "127.0.0.1:1", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }] } }
  plain: { bind: "127.0.0.1:2" }
routes:
  - { match: { path: /h1 }, pool: h1, filters: [ request_id: {}, headers: { response: { set: { x-filter: ran } } } ] }
  - { match: { path: /h1s }, pool: h1s, filters: [ request_id: {}, headers: { response: { set: { x-filter: ran } } } ] }
  - { match: { path: /h2 }, pool: h2, filters: [ request_id: {}, headers: { response: { set: { x-filter: ran } } } ] }
  - { match: { path: /h2s }, pool: h2s, filters: [ request_id: {}, headers: { response: { set: { x-filter: ran } } } ] }
pools:
  h1: { backends: ["%[1]s"] }
  h1s: { backends: ["%[2]s"], tls: { ca: ca.pem, server_name: a.example } }
  h2: { backends: ["%[1]s"], protocol: http2 }
  h2s: { backends: ["%[2]s"], protocol: http2, tls: { ca: ca.pem, server_name: a.example } }
`

func startShuttle(t *testing.T) *shuttle {
	s := &shuttle{t: t, authority: newAuthority("ca"), wanted: map[string][2]int{}}
	s.lastSeed.Store(testenv.Seed())
	s.ctx, s.fail = context.WithCancelCause(t.Context())
	var err error
	s.log, err = os.OpenFile(t.TempDir()+"/access.log", os.O_CREATE|os.O_APPEND|os.O_RDWR, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.log.Close() })
	plain, secure := httptest.NewUnstartedServer(s), httptest.NewUnstartedServer(s)
	plain.Config.Protocols = protocols(true, false, true)
	secure.EnableHTTP2, secure.TLS = true, &tls.Config{NextProtos: []string{"h2", "http/1.1"},
		Certificates: []tls.Certificate{s.authority.Issue(time.Hour, "a", "a.example").TLS()}}
	plain.Start()
	secure.StartTLS()
	for _, backend := range []*httptest.Server{plain, secure} {
		t.Cleanup(backend.Close)
		t.Cleanup(backend.CloseClientConnections) // after a violation, a group may still be in transit
	}
	s.document = fmt.Sprintf(shuttleDocument, plain.Listener.Addr(), secure.Listener.Addr())
	for i := range s.labs {
		o := labOptions{
			threads: 2, stock: true, access: s.log, log: s.panics.logger(), files: map[string][]byte{"ca.pem": s.authority.PEM()},
		}
		s.labs[i] = startLabTLS(t, s.authority, o, s.document)
	}
	s.plain = s.labs[0].addListener("plain")
	return s
}

func protocols(h1, h2, h2c bool) *http.Protocols {
	p := new(http.Protocols)
	p.SetHTTP1(h1)
	p.SetHTTP2(h2)
	p.SetUnencryptedHTTP2(h2c)
	return p
}

// run moves all connections back and forth, until the context ends. One group in eight first returns to its sender.
func (s *shuttle) run() {
	s.labs[0].letTimeFlow() // the sender polls for connections that can move
	for i := 0; s.ctx.Err() == nil; i++ {
		from, to := s.labs[i%2].proxy, s.labs[1-i%2].proxy
		if s.reloads != nil {
			s.reloads.beforeMove(s.labs[i%2])
		}
		from.Export(SupportedFormats, func(h *Handover) {
			got := overTheWire(s.t, h, SupportedFormats)
			if s.tamper != nil {
				s.tamper(got)
			}
			err := to.Reserve(got)
			switch {
			case err != nil:
				s.fail(err)
				from.Reclaim(h, true)
			case rand.N(8) == 0:
				to.Cancel(got)
				from.Reclaim(h, false)
			default:
				from.Transferred(h, true)
				to.Import(got)
			}
		})
		if s.reloads != nil {
			s.reloads.duringMove(s.labs[i%2])
		}
		isEmpty := func() bool {
			if s.panics.Load() > 0 {
				s.fail(errors.New("the handover of a group has panicked"))
			}
			return from.server.Connections.Load() == 0 || s.ctx.Err() != nil
		}
		if !poll.Until(2*patience, time.Millisecond, isEmpty) {
			s.fail(fmt.Errorf("connections stay: %+v", from.HandoverProgress()))
		}
		from.EndExport()
		s.rounds.Add(1)
		time.Sleep(rand.N(3 * time.Millisecond))
	}
}

// awaitMove returns after each open connection has moved.
func (s *shuttle) awaitMove() {
	want := s.rounds.Load() + 2
	poll.Until(4*patience, time.Millisecond, func() bool { return s.rounds.Load() >= want || s.ctx.Err() != nil })
}

// script is what client and backend do in one request. Both derive it from the number in the query.
type script struct {
	up, down           []byte
	sizedUp, sizedDown bool
	waitAt             int // where a side waits for a move: 0: in the upload; 1: before the head; 2: in the download; 3: before reading
}

func scriptOf(seed uint64) script {
	r := rand.New(rand.NewPCG(seed, 0))
	body := func() []byte {
		b := make([]byte, r.IntN([]int{2, 300, 40 << 10, 900 << 10}[r.IntN(4)]))
		var key [32]byte
		key[0], key[1] = byte(r.Uint32()), byte(r.Uint32())
		rand.NewChaCha8(key).Read(b)
		return b
	}
	return script{body(), body(), r.IntN(2) == 0, r.IntN(2) == 0, r.IntN(4)}
}

// ServeHTTP is the backend.
func (s *shuttle) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	seed, _ := strconv.ParseUint(r.URL.RawQuery, 10, 64)
	c := scriptOf(seed)
	if c.waitAt == 3 {
		s.awaitMove()
	}
	if got, err := io.ReadAll(r.Body); err != nil || !bytes.Equal(got, c.up) {
		s.fail(fmt.Errorf("%s: the backend got %d of %d bytes, or others: %v", r.URL, len(got), len(c.up), err))
	}
	if c.waitAt == 1 {
		s.awaitMove()
	}
	w.Header()["X-Seen"] = []string{r.Header.Get("X-Request-Id"), r.Header.Get("X-Forwarded-Proto")}
	if c.sizedDown {
		w.Header().Set("Content-Length", strconv.Itoa(len(c.down)))
	} else {
		w.Header().Set("Trailer", "X-End")
		defer w.Header().Set("X-End", "yes")
	}
	w.Write(c.down[:len(c.down)/2])
	w.(http.Flusher).Flush()
	if c.waitAt == 2 {
		s.awaitMove()
	}
	w.Write(c.down[len(c.down)/2:])
}

type readerFunc func()

func (f readerFunc) Read([]byte) (int, error) { f(); return 0, io.EOF }

// request runs one script as a client.
func (s *shuttle) request(client *http.Client, base string) error {
	seed := s.lastSeed.Add(1)
	c, target := scriptOf(seed), fmt.Sprintf("/%s?%d", []string{"h1", "h1s", "h2", "h2s"}[seed%4], seed)
	var up io.Reader = bytes.NewReader(c.up)
	if half := len(c.up) / 2; c.waitAt == 0 {
		up = io.MultiReader(bytes.NewReader(c.up[:half]), readerFunc(s.awaitMove), bytes.NewReader(c.up[half:]))
	}
	req, _ := http.NewRequestWithContext(s.ctx, "POST", base+target, io.NopCloser(up))
	req.ContentLength = -1
	if c.sizedUp && len(c.up) > 0 {
		req.ContentLength = int64(len(c.up))
	}
	res, err := client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if c.waitAt == 3 {
		s.awaitMove()
	}
	got, err := io.ReadAll(res.Body)
	seen := strings.Join(res.Header.Values("X-Seen"), " ")
	if err != nil || res.StatusCode != 200 || !bytes.Equal(got, c.down) || !c.sizedDown && res.Trailer.Get("X-End") != "yes" ||
		res.Header.Get("X-Filter") != "ran" || seen != res.Header.Get("X-Request-Id")+" "+req.URL.Scheme {
		return fmt.Errorf("%s: %s %v, %d of %d bytes, trailers %v: %v",
			target, res.Status, res.Header, len(got), len(c.down), res.Trailer, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wanted[target] = [2]int{len(c.up), len(c.down)}
	return nil
}

// runClient sends requests over one connection, with several streams if it has HTTP/2.
func (s *shuttle) runClient(p *http.Protocols, secure *tls.Config, requests int) {
	base, addr, streams := "http://a.example", s.plain, 3
	if secure != nil {
		base, addr = "https://a.example", s.labs[0].addr
		secure.RootCAs = s.authority.Pool()
	}
	if p.HTTP1() {
		streams = 1
	}
	// CloseIdleConnections sometimes skips an HTTP/2 connection just after its last response, so close the socket itself.
	running, stop := context.WithCancel(context.Background())
	defer stop()
	var dials atomic.Int32
	transport := &http.Transport{Protocols: p, TLSClientConfig: secure, MaxConnsPerHost: 1,
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			if dials.Add(1) > 1 {
				s.fail(errors.New("a client had to reconnect"))
			}
			conn, err := net.Dial("tcp", addr)
			if err == nil {
				context.AfterFunc(running, func() { conn.Close() })
			}
			return conn, err
		}}
	defer transport.CloseIdleConnections()
	var work sync.WaitGroup
	for range streams {
		work.Go(func() {
			for i := 0; i < requests && s.ctx.Err() == nil; i++ {
				if err := s.request(&http.Client{Transport: transport}, base); err != nil {
					s.fail(err)
				}
			}
		})
	}
	work.Wait()
}

// play returns the first violation of the model, or nil.
func (s *shuttle) play(requests int) error {
	var mover, clients sync.WaitGroup
	mover.Go(s.run)
	for _, p := range []*http.Protocols{protocols(true, false, false), protocols(false, true, false)} {
		clients.Go(func() { s.runClient(p, &tls.Config{}, requests) })
		clients.Go(func() { s.runClient(p, &tls.Config{MaxVersion: tls.VersionTLS12}, requests) })
		clients.Go(func() { s.runClient(protocols(p.HTTP1(), false, p.HTTP2()), nil, requests) })
	}
	clients.Wait()
	for s.reloads != nil && s.rounds.Load() < minReloads && s.ctx.Err() == nil {
		s.awaitMove()
	}
	err := context.Cause(s.ctx)
	s.fail(nil)
	mover.Wait()
	if s.reloads != nil {
		s.reloads.keep(0)
	}
	if err != nil {
		return err
	}
	for _, l := range s.labs {
		isIdle := func() bool { st := l.proxy.Stats(); return st.Connections == 0 && st.Requests == 0 && l.active() == 0 }
		if !poll.Until(patience, time.Millisecond, isIdle) {
			st := l.proxy.Stats()
			return fmt.Errorf("after the clients have left, a proxy still counts %d connections, %d requests and %d attempts",
				st.Connections, st.Requests, l.active())
		}
	}
	return s.checkLog()
}

// checkLog compares the access log with the requests.
func (s *shuttle) checkLog() error {
	var text []byte
	poll.Until(patience, 10*time.Millisecond, func() bool {
		text, _ = os.ReadFile(s.log.Name())
		text = text[:bytes.LastIndexByte(text, '\n')+1] // a read can see a part of a write
		text = roamerLine.ReplaceAll(text, nil)
		return bytes.Count(text, []byte("\n")) >= len(s.wanted)
	})
	for line := range bytes.Lines(text) {
		var got struct {
			Target   string `json:"path"`
			Status   int    `json:"status"`
			BytesIn  int    `json:"bytes_in"`
			BytesOut int    `json:"bytes_out"`
		}
		err := json.Unmarshal(line, &got)
		if want, ok := s.wanted[got.Target]; err != nil || !ok || got.Status != 200 || want != [2]int{got.BytesIn, got.BytesOut} {
			return fmt.Errorf("a log line is wrong or repeated; want the bytes %v: %s", want, line)
		}
		delete(s.wanted, got.Target)
	}
	if len(s.wanted) > 0 {
		return fmt.Errorf("no log lines for %v", s.wanted)
	}
	return nil
}

func TestClientsAndBackendsCannotTellAHandover(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := startShuttle(t)
	s.tamper = goldenRecorder(t)
	if s.tamper == nil { // golden groups must fit shuttleDocument
		s.reloads = startReloads(s)
	}
	if err := s.play(testenv.Amount(40, 4)); err != nil {
		t.Error(err)
	}
	t.Logf("%d rounds", s.rounds.Load())
}

func TestTheModelOfHandoversFindsPlantedFaults(t *testing.T) {
	t.Parallel()
	for name, tamper := range map[string]func(*Handover){
		"the count of bytes is lost": func(h *Handover) {
			for i := range h.Exchanges {
				h.Exchanges[i].BytesOut = 0
			}
		},
		"the filters are lost": func(h *Handover) {
			for i := range h.Exchanges {
				h.Exchanges[i].Filters = nil
			}
		},
		"the table of HPACK is lost": func(h *Handover) {
			if c := h.Clients[0].H2; c != nil {
				c.Conn.Decoder.Table = nil
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startShuttle(t)
			s.tamper = tamper
			if s.play(8) == nil {
				t.Error("the fault is not found")
			}
		})
	}
}
