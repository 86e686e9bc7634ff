package proxy

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// startEchoServer starts a backend that serves requests, upgrades to an echo protocol, and
// echoes raw TCP.
func startEchoServer(t *testing.T) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			go serveEcho(c)
		}
	}()
	return ln.Addr().String()
}

func serveEcho(c net.Conn) {
	defer c.Close()
	r := bufio.NewReader(c)
	for {
		first, err := r.Peek(4)
		if err != nil {
			return
		}
		if string(first) != "GET " {
			io.Copy(c, r)
			return
		}
		req, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		if req.Header.Get("Upgrade") != "" {
			io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
			io.Copy(c, r)
			return
		}
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(req.URL.Path), req.URL.Path)
	}
}

// handoverClient repeatedly sends data over one connection and checks what returns.
type handoverClient struct {
	net.Conn
	r     *bufio.Reader
	count int
}

func dialHandoverClient(t *testing.T, addr, first string) *handoverClient {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	k := &handoverClient{Conn: c, r: bufio.NewReader(c)}
	if first != "" {
		io.WriteString(c, first)
		res, err := http.ReadResponse(k.r, nil)
		if err != nil || res.StatusCode != 101 {
			t.Fatalf("got %v, %v", res, err)
		}
	}
	return k
}

// get sends one request in two parts and checks the response.
func (k *handoverClient) get() error {
	k.SetDeadline(time.Now().Add(patience))
	k.count++
	path := fmt.Sprintf("/%d", k.count)
	io.WriteString(k, "GET "+path+" HTTP/1.1\r\nHost:")
	io.WriteString(k, " a\r\n\r\n")
	res, err := http.ReadResponse(k.r, nil)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(res.Body)
	if err == nil && (res.StatusCode != 200 || string(body) != path || res.Close) {
		err = fmt.Errorf("request for %s: got %s %q, close %v", path, res.Status, body, res.Close)
	}
	return err
}

// echo sends up to 200 KB and reads them back at the same time.
func (k *handoverClient) echo() error {
	k.SetDeadline(time.Now().Add(patience))
	k.count++
	text := bytes.Repeat(fmt.Appendf(nil, "%d,", k.count), 1+k.count%7*5000)
	go k.Write(text)
	got := make([]byte, len(text))
	if _, err := io.ReadFull(k.r, got); err != nil {
		return err
	}
	if !bytes.Equal(got, text) {
		return fmt.Errorf("message %d was changed", k.count)
	}
	return nil
}

const upgradeToEcho = "GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n"

// handOver makes one proxy export its connections to another one.
func handOver(t *testing.T, from, to *lab) {
	from.letTimeFlow() // the sender polls for connections that can move
	to.proxy.EndExport()
	from.proxy.Export(SupportedFormats, func(h *Handover) {
		got := overTheWire(t, h, SupportedFormats)
		if err := to.proxy.Reserve(got); err != nil {
			t.Error(err)
			from.proxy.Reclaim(h, true)
			return
		}
		from.proxy.Transferred(h, true)
		to.proxy.Import(got)
	})
}

// overTheWire returns a group as the receiver decodes it.
func overTheWire(t testing.TB, h *Handover, reads Formats) *Handover {
	text, err := h.Encode(reads)
	if err != nil {
		t.Error(err)
	}
	got, _, err := DecodeHandover(text, h.FDs())
	if err != nil {
		t.Error(err)
	}
	return got
}

// active returns the requests and connections in progress to all backends.
func (l *lab) active() (n int) {
	for _, b := range l.proxy.Stats().Backends {
		n += b.Active
	}
	return n
}

func TestOpenConnectionsMoveToAnotherProxyAndBack(t *testing.T) {
	backend := startEchoServer(t)
	document := "listeners: { web: { bind: \"127.0.0.1:1\" }, raw: { bind: \"127.0.0.1:2\", protocol: tcp, pool: app } }\nroutes: [ pool: app ]\npools:\n  app: { backends: [\"" + backend + "\"] }\n"
	a, b := startLab(t, labOptions{threads: 2}, document), startLab(t, labOptions{threads: 3}, document)
	raw := a.addListener("raw")

	var idle []*handoverClient
	var work sync.WaitGroup
	var done atomic.Bool
	var said atomic.Int64
	busy := func(k *handoverClient, what func() error) {
		work.Go(func() {
			for !done.Load() {
				if err := what(); err != nil {
					t.Errorf("message %d: %v", k.count, err)
					return
				}
				said.Add(1)
			}
		})
	}
	for range 20 {
		k := dialHandoverClient(t, a.addr, "")
		if err := k.get(); err != nil {
			t.Fatal(err)
		}
		idle = append(idle, k)
	}
	for range 8 {
		k := dialHandoverClient(t, a.addr, "")
		busy(k, k.get)
		w := dialHandoverClient(t, a.addr, upgradeToEcho)
		busy(w, w.echo)
		r := dialHandoverClient(t, raw, "")
		busy(r, r.echo)
	}
	for i := range 10 {
		from, to := a, b
		if i%2 == 1 {
			from, to = b, a
		}
		before := said.Load()
		handOver(t, from, to)
		for said.Load() < before+100 && !t.Failed() {
			time.Sleep(time.Millisecond) // limits the rate of the handovers
		}
		deadline := time.Now().Add(patience)
		for from.proxy.Stats().Connections > 0 {
			if time.Now().After(deadline) {
				t.Fatalf("move %d: %d connections stayed", i, from.proxy.Stats().Connections)
			}
		}
	}
	done.Store(true)
	work.Wait()
	for _, k := range idle {
		if err := k.get(); err != nil {
			t.Error(err)
		}
	}
	if n := a.proxy.Stats().Connections; n != 20+24 {
		t.Errorf("%d connections are counted, want 44", n)
	}
	for _, s := range b.proxy.Stats().Backends {
		if s.Active != 0 {
			t.Errorf("the proxy that gave all away has %+v", s)
		}
	}
}

// A drained backend must not look empty while its last connection moves.
func TestAConnectionThatMovesAlwaysCountsForItsBackend(t *testing.T) {
	t.Parallel()
	document := "listeners: { web: { bind: \"127.0.0.1:1\", protocol: tcp, pool: app } }\npools:\n  app: { backends: [\"" +
		startEchoServer(t) + "\"] }\n"
	from, to := startLab(t, labOptions{}, document), startLab(t, labOptions{}, document)
	client := dialHandoverClient(t, from.addr, "")
	if err := client.echo(); err != nil {
		t.Fatal(err)
	}
	counts := func(when string, left, moved int) {
		t.Helper()
		if a, b := from.active(), to.active(); a != left || b != moved {
			t.Errorf("%s: the proxies count %d and %d connections, want %d and %d", when, a, b, left, moved)
		}
	}
	exported := make(chan *Handover, 1)
	from.proxy.Export(SupportedFormats, func(h *Handover) { exported <- h })
	h := <-exported
	counts("exported", 1, 0)
	got := overTheWire(t, h, SupportedFormats)
	if err := to.proxy.Reserve(got); err != nil {
		t.Fatal(err)
	}
	counts("reserved", 1, 1)
	from.proxy.Transferred(h, true)
	counts("transferred", 0, 1)
	to.proxy.Import(got)
	if err := client.echo(); err != nil {
		t.Fatal(err)
	}
	counts("imported", 0, 1)
	client.Close()
	to.await(func() bool { return to.active() == 0 })
}

// moveRelay opens a TCP connection at one proxy and moves it to another, which has the options o.
func moveRelay(t *testing.T, o labOptions) (from, to *lab, client *handoverClient) {
	document := "listeners: { web: { bind: \"127.0.0.1:1\", protocol: tcp, pool: app } }\n" +
		"pools:\n  app: { backends: [\"" + startEchoServer(t) + "\"] }\n"
	from, to = startLab(t, labOptions{}, document), startLab(t, o, document)
	client = dialHandoverClient(t, from.addr, "")
	if err := client.echo(); err != nil {
		t.Fatal(err)
	}
	moveAll(t, from, to)
	if err := client.echo(); err != nil {
		t.Fatal(err)
	}
	return from, to, client
}

func TestAMovedTCPConnectionCountsAsOneRequest(t *testing.T) {
	t.Parallel()
	from, to, _ := moveRelay(t, labOptions{})
	if n := from.proxy.Stats().Backends[0].Requests + to.proxy.Stats().Backends[0].Requests; n != 1 {
		t.Errorf("the proxies count %d requests together, want 1", n)
	}
}

func TestTheLogLineOfAMovedTCPConnectionHasAnAttempt(t *testing.T) {
	t.Parallel()
	access, err := os.Create(t.TempDir() + "/access")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { access.Close() })
	_, to, client := moveRelay(t, labOptions{access: access})
	client.Close()
	var line []byte
	to.await(func() bool { line, _ = os.ReadFile(access.Name()); return strings.HasSuffix(string(line), "\n") })
	if !strings.Contains(string(line), `"attempts":1,`) {
		t.Errorf("got %s, want 1 attempt", line)
	}
}

func TestReserveRejectsUnknownConnections(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, pool(startEchoServer(t)))
	for _, text := range []string{
		`{"version":2,"kind":"group","sockets":1,"group":{"clients":[{"listener":"web","h1":{}}]}}`,
		`{"version":1,"kind":"group","sockets":1,"group":{"clients":[{"listener":"gone","h1":{}}]}}`,
		`{"version":1,"kind":"group","sockets":2,"group":{"clients":[{"listener":"web","relay":{"backend":{"pool":"app","address":"1.2.3.4:5"},"idle_timeout":1000000000}}]}}`,
		`{"version":1,"kind":"quic","listener":"web","sockets":1}`,
		`{"version":1,"kind":"group","sockets":0,"group":{"clients":[{"listener":"web","h1":{}}]}}`,
		`{"version":1,"kind":"group","sockets":0,"group":{}}`,
		`{"version":1,"kind":"group","sockets":1,"group":{"clients":[{"listener":"web","h1":{"of_a_later_build":1}}]}}`,
		`{"version":1,"kind":"group","sockets":1,"group":{"clients":[{"listener":"web","h1":{"current":{}}}]}}`,
	} {
		h, _, err := DecodeHandover([]byte(text), []int{0, 1})
		if err == nil && l.proxy.Reserve(h) == nil {
			t.Errorf("%s is accepted", text)
		}
	}
	if n := l.proxy.Stats().Connections; n != 0 {
		t.Errorf("%d connections are counted", n)
	}
}

// addListener makes the first thread accept for another listener.
func (l *lab) addListener(listener string) string {
	l.t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		l.t.Fatal(err)
	}
	defer ln.Close()
	f, err := ln.(*net.TCPListener).File()
	if err != nil {
		l.t.Fatal(err)
	}
	defer f.Close()
	fd, err := dup(f)
	if err == nil {
		err = l.proxy.Accept(0, listener, fd)
	}
	if err != nil {
		l.t.Fatal(err)
	}
	return ln.Addr().String()
}
