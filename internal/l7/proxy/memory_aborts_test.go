package proxy

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

// After clients and backends that fail, stall or send wrong lengths at random places, no
// state remains.
func TestAbortedConnectionsLeaveNoState(t *testing.T) {
	moody := startOrigin(t, func(c *peer) {
		for c.request() != "" {
			switch rand.IntN(12) {
			case 0:
				return
			case 1:
				c.send("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nabc")
				return
			case 2:
				c.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n")
				c.Reset()
				return
			case 3:
				c.send("garbage\r\n\r\n")
				return
			case 4:
				c.send("HTTP/1.1 200 OK\r\n\r\nuntil close")
				return
			case 5:
				c.send(ok + "more")
			case 6:
				c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", 300<<10, make([]byte, 300<<10)))
			case 7:
				c.send("HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n")
			default:
				c.send(ok)
			}
		}
	})
	l := startLab(t, labOptions{threads: 2}, routed("timeout: { request: 100ms, idle: 100ms }", moody.addr, closedPort(t)))
	l.letTimeFlow() // timeouts are among the random events
	var clients sync.WaitGroup
	for range 8 {
		clients.Go(func() {
			for range 25 {
				c := l.dial()
				for range 1 + rand.IntN(4) {
					c.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
				}
				switch rand.IntN(4) {
				case 0:
					c.Reset()
				case 1:
					c.SetReadDeadline(time.Now().Add(100 * time.Millisecond)) // the body may be shorter
					io.CopyN(io.Discard, c.r, rand.Int64N(100))
				default:
					c.response()
				}
				c.Close()
			}
		})
	}
	clients.Wait()
	wantNoState(t, l)
}

// wantNoState waits until the proxy has no request and no connection in progress.
func wantNoState(t *testing.T, l *lab) {
	t.Helper()
	deadline := time.Now().Add(patience)
	for {
		left := stateOf(l)
		if left == "" {
			return
		}
		if time.Now().After(deadline) {
			t.Fatal(left)
		}
		time.Sleep(time.Millisecond)
	}
}

// stateOf describes the remaining state.
func stateOf(l *lab) string {
	s := l.proxy.Stats()
	if s.Connections != 0 || s.Requests != 0 {
		return fmt.Sprintf("%d connections, %d requests", s.Connections, s.Requests)
	}
	for _, b := range s.Backends {
		if b.Active != 0 {
			return fmt.Sprintf("%+v", b)
		}
	}
	for _, e := range *l.proxy.engine.EndpointList.Load() {
		if e.Key.Protocol != config.HTTP1 {
			continue // connections with a PROXY header are not reused
		}
		shelved := 0
		for i := range e.IdleByThread {
			shelved += e.IdleByThread[i].Len()
		}
		if open, idle := e.Open.Load(), e.Idle.Load(); open != idle || int(idle) != shelved {
			return fmt.Sprintf("%s: %d open, %d idle, %d in shards", e.Key.Address, open, idle, shelved)
		}
	}
	text := ""
	for _, th := range l.proxy.server.Threads {
		done := make(chan bool)
		th.Loop.Post(func() {
			if len(th.Active) > 0 || th.Clients.Length > 0 {
				text = fmt.Sprintf("%d exchanges, %d clients", len(th.Active), th.Clients.Length)
			}
			close(done)
		})
		<-done
	}
	return text
}

// Reset closes a connection with a RST.
func (p *peer) Reset() {
	p.Conn.(*net.TCPConn).SetLinger(0)
	p.Close()
}
