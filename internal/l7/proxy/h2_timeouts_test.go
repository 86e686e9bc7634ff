package proxy

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// setTimeoutsH2 changes the HTTP/2 timeouts of every thread.
func (l *lab) setTimeoutsH2(change func(*engine.TimeoutsH2)) {
	done := make(chan bool)
	for _, t := range l.proxy.server.Threads {
		t.Loop.Post(func() {
			t.H2.Timeouts.Check = 20 * time.Millisecond
			change(&t.H2.Timeouts)
			done <- true
		})
	}
	for range l.proxy.server.Threads {
		<-done
	}
}

func TestH2ClosesIdleConnections(t *testing.T) {
	useRealClock(t, "it waits for timers")
	o, asked, gate := startGatedOrigin(t)
	l := startLab(t, labOptions{}, pool(o.addr))
	l.setTimeoutsH2(func(t *engine.TimeoutsH2) { t.Idle = time.Hour }) // until the client has sent its request
	r := l.raw()
	r.head(1, true, request("GET", "/")...)
	l.await(func() bool { return len(asked) > 0 })
	l.setTimeoutsH2(func(t *engine.TimeoutsH2) { t.Idle = 50 * time.Millisecond })
	gate <- struct{}{}
	r.want("HEADERS 1 :status=200 content-length=2", `DATA 1 "ok" end`, "GOAWAY 1 NO_ERROR", "EOF")
}

func TestH2SlowHeadsCloseTheConnection(t *testing.T) {
	useRealClock(t, "it waits for timers")
	for name, begin := range map[string]func(r *raw){
		"HEADERS without END_HEADERS": func(r *raw) {
			r.fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte{0x82}})
		},
		"half a frame": func(r *raw) { io.WriteString(r.c, "\x00\x00\x08\x06") },
		"no SETTINGS":  nil,
	} {
		t.Run(name, func(t *testing.T) {
			l := startLab(t, labOptions{}, pool("127.0.0.1:1"))
			l.setTimeoutsH2(func(*engine.TimeoutsH2) { l.proxy.server.Timeouts.Head = 50 * time.Millisecond })
			if begin == nil {
				p := l.dial().send(http2.ClientPreface)
				if rest := p.readAll(); strings.Contains(rest, "timeout") {
					t.Error("still open")
				}
				return
			}
			r := l.raw()
			r.fr.WritePing(false, [8]byte{})
			r.want("PONG")
			begin(r)
			if got := r.next(); !strings.HasSuffix(got, " NO_ERROR") {
				t.Errorf("got %s, want GOAWAY", got)
			}
			r.want("EOF")
		})
	}
}

func TestH2StreamsWithoutAWindowTimeOut(t *testing.T) {
	useRealClock(t, "it waits for timers")
	gone := make(chan bool, 1)
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nContent-Length: 100000000\r\n\r\n")
		c.SetWriteDeadline(time.Now().Add(patience))
		_, err := c.Write(make([]byte, 100000000))
		gone <- err != nil && !strings.Contains(err.Error(), "timeout")
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	l.setTimeoutsH2(func(t *engine.TimeoutsH2) { t.Stall = 100 * time.Millisecond })
	r := l.raw()
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 0})
	r.head(1, true, request("GET", "/")...)
	r.want("HEADERS 1 :status=200 content-length=100000000", "RST 1 CANCEL")
	if !<-gone {
		t.Error("the backend's connection stays open")
	}
}

// After a fast period the socket accepts nothing until 512 KiB are read, which takes this client longer than the timeout.
func TestH2StreamsContinueWhileTheClientReadsTheSocketBuffer(t *testing.T) {
	testenv.SkipIfShort(t)
	useRealClock(t, "it waits for timers")
	const fast, size, stall = 48 << 20, 56 << 20, time.Second
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", size))
		c.Write(make([]byte, size))
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	l.setTimeoutsH2(func(t *engine.TimeoutsH2) { t.Stall = stall })
	r := l.rawSlow()
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: size})
	r.fr.WriteWindowUpdate(0, size)
	r.head(1, true, request("GET", "/")...)
	var longest time.Duration
	for read, last := 0, time.Now(); read < size; last = time.Now() {
		if fast <= read && read < fast+400<<10 {
			time.Sleep(stall / 16)
		}
		f, err := r.fr.ReadFrame()
		longest = max(longest, time.Since(last))
		if longest > stall/8 {
			return // the machine has stalled the client
		}
		if err != nil || f.Header().Type == http2.FrameRSTStream {
			t.Fatalf("got %v and %v after %d bytes", f, err, read)
		}
		if data, ok := f.(*http2.DataFrame); ok {
			read += len(data.Data())
		}
	}
}

// The end of a response may wait for the client's window after its exchange has ended.
func TestH2StalledEndsOfResponsesTimeOut(t *testing.T) {
	useRealClock(t, "it waits for timers")
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, pool(o.addr))
	l.setTimeoutsH2(func(t *engine.TimeoutsH2) { t.Stall = 50 * time.Millisecond })
	r := l.raw()
	r.fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1})
	r.head(1, true, request("GET", "/")...)
	r.want("HEADERS 1 :status=200 content-length=2", `DATA 1 "o"`, "RST 1 CANCEL")
}

func TestUploadsToABackendWithoutAWindowFail(t *testing.T) {
	useRealClock(t, "it waits for timers")
	o := startRawOrigin(t, func(r *raw, _ int) {
		for {
			f, err := r.fr.ReadFrame()
			if err != nil {
				return
			}
			if p, ok := f.(*http2.PingFrame); ok {
				r.fr.WritePing(true, p.Data)
			}
		}
	})
	l := startLab(t, labOptions{}, poolH2("http2", o.addr))
	l.setTimeoutsH2(func(t *engine.TimeoutsH2) { t.Stall = 100 * time.Millisecond })
	res, body := l.do(l.h2c(), "POST", "/", strings.NewReader(strings.Repeat("x", 1<<20)))
	if res.StatusCode != 504 {
		t.Errorf("got %d %q", res.StatusCode, body)
	}
}

func TestSilentBackendsGetAPINGAndAreClosed(t *testing.T) {
	useRealClock(t, "it waits for timers")
	pings := make(chan bool, 10)
	o := startRawOrigin(t, func(r *raw, _ int) {
		for {
			f, err := r.fr.ReadFrame()
			if err != nil {
				return
			}
			if _, ok := f.(*http2.PingFrame); ok {
				pings <- true
			}
		}
	})
	l := startLab(t, labOptions{}, poolH2("http2", o.addr))
	l.setTimeoutsH2(func(t *engine.TimeoutsH2) { t.PingAfter = 50 * time.Millisecond })
	res, body := l.do(l.h2c(), "GET", "/", nil)
	l.await(func() bool { return len(pings) > 0 }) // the origin may read the PING after the proxy has given up
	if res.StatusCode != 504 || len(pings) != 1 {
		t.Errorf("got %d %q after %d PINGs", res.StatusCode, body, len(pings))
	}
}

// New requests must not prolong the timeout of a connection that is not established.
func TestH2ConnectionsThatAreNotEstablishedTimeOut(t *testing.T) {
	useRealClock(t, "it waits for timers")
	o := startOrigin(t, func(p *peer) {
		if p.number == 1 {
			io.Copy(io.Discard, p.Conn) // without any response
			return
		}
		if _, err := io.ReadFull(p.Conn, make([]byte, len(http2.ClientPreface))); err != nil {
			return
		}
		r := newRawEnd(t, p.Conn)
		if id := r.awaitRequest(); id > 0 {
			r.head(id, true, ":status", "200")
		}
		io.Copy(io.Discard, p.Conn)
	})
	document := strings.Replace(poolH2("http2", o.addr), "app: {", "app: { connections: { connect_timeout: 500ms },", 1)
	l := startLab(t, labOptions{}, document)
	c := l.h2c()
	served := make(chan bool, 1000)
	for range 100 {
		go func() {
			res, err := c.Get("http://" + l.addr + "/")
			if err != nil {
				return
			}
			res.Body.Close()
			if res.StatusCode == 200 {
				served <- true
			}
		}()
		select {
		case <-served:
			return
		case <-time.After(100 * time.Millisecond):
		}
	}
	t.Errorf("nothing is served; %d connections were made", o.conns.Load())
}
