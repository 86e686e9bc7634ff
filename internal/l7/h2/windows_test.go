package h2

import (
	"math/rand/v2"
	"strings"
	"testing"

	"golang.org/x/net/http2"
)

func TestWindowsLimitOutput(t *testing.T) {
	c, h, w, r := server(t, Config{})
	_ = w.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 10})
	w.head(1, true, get()...)
	w.head(3, true, get()...)
	_ = c.Receive(w.bytes(), 0)
	r.text(t, output(c))
	s, q := h.streams[1], h.streams[3]
	c.Write(s, make([]byte, 25), true)
	c.Write(q, nil, true)
	want(t, "a window of 10", r.text(t, output(c)), "DATA 1 10\nDATA 3 0 end")
	_ = w.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 5})
	_ = w.WriteWindowUpdate(1, 6)
	_ = c.Receive(w.bytes(), 0)
	want(t, "made smaller, then opened", r.text(t, output(c)), "SETTINGS ack\nDATA 1 1")
	_ = w.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 100})
	_ = c.Receive(w.bytes(), 0)
	want(t, "made larger", r.text(t, output(c)), "SETTINGS ack\nDATA 1 14 end")
}

func TestEmptyEndsNeedNoWindow(t *testing.T) {
	c, h, w, r := server(t, Config{})
	w.head(1, true, get()...)
	if err := c.Receive(w.bytes(), 0); err != nil {
		t.Fatal(err)
	}
	s := h.streams[1]
	sendHead(c, s, false, ":status", "200")
	c.Write(s, make([]byte, 1000), false)
	r.text(t, output(c))
	_ = w.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize}) // now the window is -1000
	if err := c.Receive(w.bytes(), 0); err != nil {
		t.Fatal(err)
	}
	c.Write(s, nil, true)
	want(t, "output", r.text(t, output(c)), "SETTINGS ack\nDATA 1 0 end")
}

func TestTheConnectionWindowLimitsAllStreams(t *testing.T) {
	c, h, w, r := server(t, Config{})
	_ = w.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 20})
	w.head(1, true, get()...)
	w.head(3, true, get()...)
	_ = c.Receive(w.bytes(), 0)
	r.text(t, output(c))
	c.Write(h.streams[1], make([]byte, 65535+100), true)
	if n := len(output(c)); n != 65535+4*headerLen {
		t.Errorf("%d bytes", n)
	}
	sendHead(c, h.streams[3], true, ":status", "204") // heads need no window
	want(t, "output", r.text(t, output(c)), "HEADERS 3 :status=204 end")
	_ = w.WriteWindowUpdate(0, 1000)
	_ = c.Receive(w.bytes(), 0)
	want(t, "output", r.text(t, output(c)), "DATA 1 100 end")
}

func TestPausedStreamsSendNoWindowUpdates(t *testing.T) {
	p := newPair(t, allBytes)
	p.run()
	p.sh.onHead = func(s *Stream, _ *Head, _ bool) { p.server.Pause(s) }
	s := p.request(post()...)
	p.client.Write(s, make([]byte, 3<<20), true)
	p.run()
	if n := p.sh.data[1]; n != 65535 {
		t.Errorf("a paused stream got %d bytes", n)
	}
	q := p.sh.streams[1]
	p.server.Resume(q)
	p.run()
	if n := p.sh.data[1]; n != 3<<20 {
		t.Errorf("after resume %d bytes", n)
	}
	if c := p.server; c.recvWindow+c.recvCredit != int64(c.config.ConnWindow) {
		t.Errorf("the connection's window leaks: %d", c.recvWindow+c.recvCredit)
	}
}

func TestResetStreamsReturnTheirWindow(t *testing.T) {
	p := newPair(t, allBytes)
	p.run()
	p.sh.onHead = func(s *Stream, _ *Head, _ bool) { p.server.Pause(s) }
	for range 40 {
		s := p.request(post()...)
		p.client.Write(s, make([]byte, 100000), true)
		p.run()
		p.server.Reset(p.sh.streams[s.ID()], Cancel)
		p.run()
	}
	if c := p.server; c.recvWindow+c.recvCredit != int64(c.config.ConnWindow) {
		t.Errorf("the connection's window leaks: %d", c.recvWindow+c.recvCredit)
	}
	if !strings.Contains(p.ch.take(), "79 closed stream reset by peer: CANCEL") {
		t.Error("the client heard of no reset")
	}
}

// Paused streams may occupy more than half of the connection's window. The other streams
// must be able to reuse the rest.
func TestPausedStreamsDoNotStopOthers(t *testing.T) {
	p := newPair(t, allBytes)
	p.server = New(&Config{ConnWindow: 1 << 20}, p.sh)
	p.run()
	p.sh.onHead = func(s *Stream, _ *Head, _ bool) { p.server.Pause(s) }
	for range 12 { // 768 KiB
		p.client.Write(p.request(post()...), make([]byte, 1<<20), true)
	}
	p.run()
	p.sh.onHead = nil
	s := p.request(post()...)
	p.client.Write(s, make([]byte, 5<<20), true)
	p.run()
	if n := p.sh.data[s.ID()]; n != 5<<20 {
		t.Errorf("%d bytes arrived", n)
	}
}

// The peer sends as much as it may, while windows grow and shrink, and streams pause and end.
func TestEnlargedWindowsLoseAndGainNoCredit(t *testing.T) {
	const connWindow, streams = 4 * DefaultStreamWindow, 3
	c, h, w, _ := server(t, Config{ConnWindow: connWindow})
	random, body := rand.New(rand.NewPCG(1, 2)), make([]byte, frameSize)
	send := func(s *Stream) int64 {
		n := min(frameSize, s.recvWindow, c.recvWindow)
		if n > 0 {
			_ = w.WriteData(s.id, false, body[:n])
		}
		if err := c.Receive(w.bytes(), 0); err != nil {
			t.Fatal(err)
		}
		output(c)
		h.take()
		return n
	}
	var open [streams]*Stream
	for id := uint32(1); id < 400; id += 2 {
		i, extra := random.IntN(streams), max(0, random.Int64N(1<<20)-1<<18)
		if open[i] == nil {
			w.head(id, false, post()...)
			_ = c.Receive(w.bytes(), 0)
			open[i] = h.streams[id]
		}
		s := open[i]
		c.Resume(s)
		for c.EnlargeWindow(s, extra); c.ExtraWindow(s) != extra; {
			if send(s) == 0 {
				t.Fatal("paused streams block another one")
			}
		}
		for c.Pause(s); send(s) > 0; {
		}
		if s.pausedBytes > DefaultStreamWindow+extra {
			t.Fatalf("%d bytes have arrived with %d extra", s.pausedBytes, extra)
		}
		if random.IntN(4) == 0 {
			c.Reset(s, Cancel)
			open[i] = nil
		}
	}
	c.Each(func(s *Stream) { c.Reset(s, Cancel) })
	if got := c.recvWindow + c.recvCredit; got != connWindow {
		t.Errorf("the window of the connection has %d bytes, want %d", got, connWindow)
	}
}
