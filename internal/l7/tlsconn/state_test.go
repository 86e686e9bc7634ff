package tlsconn

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/tlsrecord"
	"github.com/cirque-lb/lb/internal/poison"
	"github.com/cirque-lb/lb/internal/testing/certtest"
)

const patience = 2 * time.Minute

func init() { poison.Enabled = true }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// end is a Conn on a running loop, and its user. crypto/tls has the other end of the socket.
type end struct {
	loop *loop.Loop
	c    *Conn
	peer *tls.Conn
	file net.Conn // below peer

	received []byte
	ended    []error
	calls    int  // counts the calls to Received
	pauses   bool // after each call
}

func (e *end) Received(p []byte) {
	e.calls++
	e.received = append(e.received, p...)
	if e.pauses {
		e.c.Pause()
	}
}
func (e *end) Ended(err error) { e.ended = append(e.ended, err) }
func (e *end) Writable()       {}

func startLoop(t testing.TB) *loop.Loop {
	l, done := must(loop.New()), make(chan error)
	ctx, cancel := context.WithCancel(context.Background())
	go func() { done <- l.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	return l
}

func (e *end) run(f func()) {
	done := make(chan struct{})
	e.loop.Post(func() { f(); close(done) })
	<-done
}

func (e *end) await(what string, ready func() bool) {
	for ok, deadline := false, time.Now().Add(patience); ; time.Sleep(time.Millisecond) {
		e.run(func() { ok = ready() })
		if ok {
			return
		}
		if time.Now().After(deadline) {
			panic("still waiting for " + what)
		}
	}
}

func (e *end) raw(fd int) *loop.Conn {
	raw := new(loop.Conn)
	return must(raw, raw.Init(e.loop, fd, nil))
}

func (e *end) socket() *loop.Conn {
	fds := must(unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0))
	f := os.NewFile(uintptr(fds[1]), "pair")
	defer f.Close()
	e.file = must(net.FileConn(f))
	e.file.SetDeadline(time.Now().Add(patience))
	return e.raw(fds[0])
}

func (e *end) close() { e.run(e.c.Close); e.file.Close() }

var authority = certtest.New("ca")

func configs(version uint16) (client, server *tls.Config) {
	client = &tls.Config{ServerName: "a.example", RootCAs: authority.Pool(), MaxVersion: version, NextProtos: []string{"p"},
		Certificates: []tls.Certificate{authority.Issue(time.Hour, "alice").TLS()}, ClientSessionCache: tls.NewLRUClientSessionCache(1)}
	return client, &tls.Config{Certificates: []tls.Certificate{authority.Issue(time.Hour, "a", "a.example").TLS()},
		NextProtos: []string{"p"},
		ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: authority.Pool()}
}

func connect(l *loop.Loop, dials, takeOver bool, client, server *tls.Config) *end {
	e, done := &end{loop: l}, make(chan error, 1)
	e.run(func() {
		if raw, report := e.socket(), func(err error) { done <- err }; dials {
			e.c, e.peer = Dial(NewScheduler(l, NewShared(1)), raw, client, takeOver, report), tls.Server(e.file, server)
		} else {
			e.c, e.peer = Accept(NewScheduler(l, NewShared(1)), raw, server, takeOver, fairshare.Client{}, nil, report), tls.Client(e.file, client)
		}
		e.c.SetUser(e)
	})
	must(0, e.peer.Handshake())
	return must(e, <-done)
}

// move does what an upgrade does. It runs on the loop.
func (e *end) move() {
	if !e.c.CanDetach() {
		panic("the connection cannot detach")
	}
	paused := e.c.paused
	fd, unsent, detached := e.c.Detach()
	var s State
	must(0, json.Unmarshal(must(json.Marshal(detached)), &s))
	must(0, s.Check())
	raw := e.raw(fd)
	raw.Write(unsent)
	e.c = Attach(e.loop, raw, &s)
	e.c.SetUser(e)
	if paused {
		e.c.Pause()
	}
}

// writeFromInput writes p as pieces of a read, so that the byte behind one piece is the first of the next.
func writeFromInput(c *Conn, p []byte) {
	for read := range slices.Chunk(p, loop.MaxIO) {
		in := c.loop.Input()[:copy(c.loop.Input(), read)]
		c.Write(in[:len(in)/2])
		c.Write(in[len(in)/2:])
	}
}

func TestConnectionKeepsEveryByteThroughMoves(t *testing.T) {
	l := startLoop(t)
	rapid.Check(t, func(r *rapid.T) {
		client, server := configs(rapid.SampledFrom([]uint16{tls.VersionTLS12, tls.VersionTLS13}).Draw(r, "version"))
		e := connect(l, rapid.Bool().Draw(r, "dials"), true, client, server)
		defer e.close()
		var sent, written []byte
		size, read := rapid.SampledFrom([]int{1, 100, 5000, recordSize, 40_000, 300_000}), make(chan []byte, 1)
		go func() { all, _ := io.ReadAll(e.peer); read <- all }()
		r.Repeat(map[string]func(*rapid.T){
			"move":   func(*rapid.T) { e.run(e.move) },
			"pauses": func(*rapid.T) { e.run(func() { e.pauses = !e.pauses }) },
			"resume": func(*rapid.T) { e.run(func() { e.c.Resume() }) },
			"write": func(r *rapid.T) {
				p, moves := bytes.Repeat([]byte{byte(len(written))}, size.Draw(r, "size")), rapid.Bool().Draw(r, "moves")
				written = append(written, p...)
				write := rapid.SampledFrom([]func(*Conn, []byte){(*Conn).Write, (*Conn).WriteMutable, writeFromInput}).Draw(r, "way")
				e.run(func() {
					write(e.c, p)
					if moves {
						e.move()
					}
				})
			},
			"receive": func(r *rapid.T) {
				if p := bytes.Repeat([]byte{byte(len(sent))}, size.Draw(r, "size")); len(sent)+len(p) < 100_000 { // fits the socket
					sent = append(sent, p[:must(e.peer.Write(p))]...)
				}
			},
		})
		e.run(func() { e.c.CloseWrite(); e.move(); e.c.CloseWrite() })
		if got := <-read; !bytes.Equal(got, written) {
			r.Fatalf("the peer read %d bytes, want %d, or they differ", len(got), len(written))
		}
		if extra := must(io.ReadAll(e.file)); len(extra) > 0 {
			r.Fatalf("%d bytes follow close_notify", len(extra))
		}
		must(0, e.peer.CloseWrite())
		e.await("close_notify", func() bool { e.c.Resume(); return len(e.ended) == 1 })
		e.run(func() { e.move(); e.c.Resume() })
		e.await("its repetition", func() bool { return len(e.ended) == 2 })
		if !bytes.Equal(e.received, sent) || e.ended[0] != io.EOF || e.ended[1] != io.EOF {
			r.Fatalf("received %d bytes, want %d, or they differ; ended with %v", len(e.received), len(sent), e.ended)
		}
	})
}

func TestRecordLayerResumesAndKeepsNothingOfCryptoTLS(t *testing.T) {
	l := startLoop(t)
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		for _, dials := range []bool{false, true} {
			client, server := configs(version)
			for i := range 3 {
				e := connect(l, dials, true, client, server)
				e.run(func() {
					if e.c.conn != nil {
						e.c.conn.Write([]byte("this would repeat a nonce"))
					}
					e.c.Write([]byte("a"))
				})
				must(e.peer.Write(make([]byte, 48_000)))
				if got := make([]byte, 99); string(got[:must(e.peer.Read(got))]) != "a" {
					t.Errorf("the peer read %q", got)
				}
				e.await("the upload", func() bool { return len(e.received) == 48_000 })
				e.await("the end of the timer", func() bool { return i > 0 || !e.c.shrinker.Armed() })
				e.run(func() {
					if e.c.conn != nil || e.c.Wire != nil || e.c.input != nil || e.c.ticket != nil {
						t.Error("an idle connection keeps buffers")
					}
					e.move()
				})
				s, want := e.c.State(), map[bool]string{false: "alice", true: "a"}[dials]
				_, err := s.ExportKeyingMaterial("label", nil, 8)
				if s.DidResume != (i > 0) || s.Version != version || err == nil || e.c.Protocol() != "p" ||
					e.c.Security().CommonName != want {
					t.Errorf("version %#x, dials %v, connection %d: got %+v, %v", version, dials, i, s, err)
				}
				e.close()
			}
		}
	}
}

func TestFallbacksHaveAReasonAndWork(t *testing.T) {
	for want, change := range map[string]func(*tls.Config){
		"off":           func(*tls.Config) {},
		"suite":         func(c *tls.Config) { c.CipherSuites = []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA} },
		"renegotiation": func(c *tls.Config) { c.Renegotiation = tls.RenegotiateFreelyAsClient },
	} {
		client, server := configs(tls.VersionTLS12)
		change(client)
		e := connect(startLoop(t), true, want != "off", client, server)
		must(e.peer.Write([]byte("a")))
		e.await("data", func() bool { return string(e.received) == "a" })
		e.run(func() {
			if got := e.c.Fallback(); got != want || e.c.HasRecordLayer() || e.c.CanDetach() {
				t.Errorf("got the fallback %q, want %q", got, want)
			}
		})
		e.close()
	}
}

func TestForgedRecordGetsAnAlertBehindTheTicket(t *testing.T) {
	client, server := configs(tls.VersionTLS13)
	e := connect(startLoop(t), false, true, client, server)
	defer e.close()
	must(e.file.Write(append([]byte{23, 3, 3, 0, 30}, make([]byte, 30)...)))
	if _, err := e.peer.Read(make([]byte, 1)); err == nil || !strings.Contains(err.Error(), "bad record MAC") {
		t.Errorf("the peer got %v, want bad record MAC", err)
	}
	e.await("the error", func() bool { return len(e.ended) == 1 && !e.c.CanDetach() })
}

func TestStatePrintsNoSecret(t *testing.T) {
	secret := bytes.Repeat([]byte{0x77}, 33)
	s := &State{Records: tlsrecord.State{In: tlsrecord.Keys{Secret: secret}}}
	var out bytes.Buffer
	for _, v := range []any{s, *s, s.Records, &s.Records.In} {
		fmt.Fprintf(&out, "%v %+v %#v %s %x %d", v, v, v, v, v, v)
		slog.New(slog.NewJSONHandler(&out, nil)).Info("", "state", v)
		slog.New(slog.NewTextHandler(&out, nil)).Info("", "state", v)
	}
	for _, leak := range []string{"wwww", "119 119", "0x77", "777777777777", base64.StdEncoding.EncodeToString(secret)} {
		if strings.Contains(out.String(), leak) {
			t.Errorf("%q is in %s", leak, &out)
		}
	}
}

// FuzzState uses every state that passes Check.
func FuzzState(f *testing.F) {
	l := startLoop(f)
	for i := range 4 {
		client, server := configs(tls.VersionTLS12 + uint16(i/2))
		e := connect(l, i%2 == 0, true, client, server)
		e.run(func() { e.pauses = true })
		must(e.peer.Write(make([]byte, 2000)))
		e.await("data", func() bool { return len(e.received) > 0 })
		e.run(func() {
			fd, _, s := e.c.Detach()
			unix.Close(fd)
			f.Add(must(json.Marshal(s)))
			s.Certificates, s.Chains = nil, nil
			f.Add(must(json.Marshal(s)))
		})
		e.file.Close()
	}
	f.Fuzz(func(_ *testing.T, encoded []byte) {
		var s State
		if json.Unmarshal(encoded, &s) != nil || s.Check() != nil {
			return
		}
		s.Security()
		e := &end{loop: l}
		e.run(func() { e.c = Attach(l, e.socket(), &s); e.c.SetUser(e) })
		defer e.close()
		e.run(func() {
			e.c.Write([]byte("a"))
			if e.c.CanDetach() && s.Records.In.Sequence|s.Records.Out.Sequence < 1<<62 {
				e.move()
			}
			e.c.CloseWrite()
		})
	})
}

// Some peers send nothing more until they have the response.
func TestARequestedKeyUpdateIsSentWithoutData(t *testing.T) {
	client, server := configs(tls.VersionTLS13)
	server.SessionTicketsDisabled = true
	e := connect(startLoop(t), false, true, client, server)
	defer e.close()
	e.run(func() {
		fd, unsent, s := e.c.Detach()
		raw := e.raw(fd)
		raw.Write(unsent)
		s.Records.UpdateDue = true
		e.c = Attach(e.loop, raw, s)
		e.c.SetUser(e)
	})
	const size = tlsrecord.HeaderSize + 5 + 1 + 16 // the message, its type and the tag
	if _, err := io.ReadFull(e.file, make([]byte, size)); err != nil {
		t.Error(err)
	}
}

func TestOnlyEqualSessionsWithoutCertificatesAreShared(t *testing.T) {
	var set SecuritySet
	first := set.Share(&Security{ServerName: "a"})
	if set.Share(&Security{ServerName: "a"}) != first {
		t.Error("an equal session is not shared")
	}
	for _, other := range []*Security{{ServerName: "b"}, {ServerName: "a", ALPN: "h2"}, {ServerName: "a", Peer: new(Peer)}} {
		if set.Share(other) != other {
			t.Errorf("%+v got another session", other)
		}
	}
	for version := range uint16(1000) {
		set.Share(&Security{Version: version})
	}
	if len(set.known) > 256 {
		t.Errorf("the set has grown to %d sessions", len(set.known))
	}
}
