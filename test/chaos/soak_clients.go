package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	soakPace        = 400 * time.Millisecond
	datagramClients = 6 // clients per UDP service
	datagramTimeout = 5 * time.Second
	objects         = 500 // on the cached route

	shortFlowInterval = 40 * time.Millisecond

	// idleLimit is the default of timeout.tunnel and of a listener's idle_timeout.
	idleLimit = time.Hour
	idleSlack = 2 * time.Minute
)

// startClients starts ordinary, slow, aborting and idle clients of all listeners and services.
func (s *soak) startClients() {
	l, at := s.load, func(port int) string { return fmt.Sprint(vip, ":", port) }
	web, h1, h2 := dialer{at(80), nil}, dialer{at(443), secured("http/1.1", s.ca.Roots)}, dialer{at(443), secured("h2", s.ca.Roots)}
	tunnel, tcp := dialer{at(80), upgraded}, dialer{at(portTCP), greeted(nil)}
	nat, dsr := dialer{at(portNAT), greeted(&s.translated)}, dialer{at(portDSR), greeted(nil)}
	stream := func(name string) *tally { return &tally{name: name, moves: true, endless: true} }
	sickly := func(name string) *tally { return &tally{name: name, explained: s.sick.Load} }
	requests := func(route string) func(*http.ClientConn, int) error {
		return func(c *http.ClientConn, _ int) error { return unusual(route).roundTrip(c, patience) }
	}
	l.clients(tallyOf("keep-alive", true), 12, soakPace, web, ending(200, pipelined("calm")))
	l.clients(tallyOf("tls", true), 6, soakPace, h1, ending(10, pipelined("calm")))
	l.clients(tallyOf("cached", true), 6, soakPace, web, ending(200, func(k *talk) error { return k.send(cached()) }))
	l.http2(tallyOf("http2", true), 8, 3, soakPace, h2, requests("calm"))
	// endless ones would gather at the node that never restarts
	l.http3(tallyOf("http3", false), 6, 200, soakPace, netip.MustParseAddrPort(at(443)))
	l.clients(tallyOf("slow", true), 6, soakPace, dialer{web.address, slowed}, ending(1, func(k *talk) error { return k.send(large()) }))
	l.clients(tallyOf("aborting", false), 2, soakPace, web, (*talk).abort)
	l.clients(tallyOf("no handshake", false), 1, soakPace, dialer{at(443), nil}, (*talk).abort)
	l.http2(tallyOf("canceling", false), 2, 1, soakPace, h2, cancelStream)
	l.clients(sickly("sick pool"), 8, soakPace, web, ending(200, pipelined("faulty")))
	l.http2(sickly("sick pool, http2"), 4, 3, soakPace, h2, requests("faulty"))
	for _, kind := range []struct {
		name  string
		to    dialer
		limit time.Duration // 0: longer than the soak
	}{{"websocket", tunnel, idleLimit}, {"tcp", tcp, idleLimit}, {"nat", nat, 0}, {"dsr", dsr, 0}} {
		l.clients(stream(kind.name), 4, soakPace, kind.to, ending(200, (*talk).echo))
		l.clients(stream(kind.name+", long"), 9, 5*soakPace, kind.to, (*talk).echo)
		l.clients(stream(kind.name+", idle"), 9, soakPace, kind.to, l.idle(kind.limit))
		if kind.limit > 0 {
			l.clients(stream(kind.name+", expiring"), 9, soakPace, kind.to, l.expire)
		}
	}
	l.arrivals(stream("nat, short"), shortFlowInterval, nat, (*talk).echo) // each leaves map entries, which must expire
	l.datagrams(&tally{name: "udp, nat", explained: s.nodeEnds.Load}, datagramClients, at(portNAT))
	l.datagrams(&tally{name: "udp, dsr", explained: s.nodeEnds.Load}, datagramClients, at(portDSR))
}

// arrivals opens a connection for one call of say at each interval, without waiting for the earlier ones (an open loop).
// So their rate, and with it the state that they leave in a node, does not depend on how busy the host is.
// The time-outs of d and say bound the number of open connections.
func (l *load) arrivals(t *tally, interval time.Duration, d dialer, say func(*talk) error) {
	l.add(t, 1)
	t.here.Add(1)
	l.client(func() {
		for next := time.Now(); !l.over(0); next = next.Add(interval) {
			time.Sleep(time.Until(next))
			l.client(func() {
				c, n, err := d.connect()
				if err != nil {
					t.sent.Add(1)
					l.ended(t, n, err)
					return
				}
				defer c.Close()
				l.runTalk(t, c, n, 0, ending(1, say))
			})
		}
	})
}

// greeted reads the line in which a backend names its peer. With NAT that is the node of the flow, which nodes
// records by client port. Until then, the flow may be at any node.
func greeted(nodes *sync.Map) func(net.Conn) (net.Conn, error) {
	return func(c net.Conn) (net.Conn, error) {
		port := lineOf(c, time.Time{}).port
		if nodes != nil {
			nodes.Store(port, "")
		}
		peer, err := bufio.NewReader(c).ReadString('\n') // the backend sends no more before it has received bytes
		if err != nil || nodes == nil {
			return c, err
		}
		nodes.Store(port, peer[:len(peer)-1])
		return recorded{c, func() { nodes.Delete(port) }}, nil
	}
}

// recorded is a connection that ends its record when it is closed.
type recorded struct {
	net.Conn
	end func()
}

func (c recorded) Close() error {
	c.end()
	return c.Conn.Close()
}

// idle uses a connection again shortly before the limit, and at the end of the load.
func (l *load) idle(limit time.Duration) func(*talk) error {
	return func(k *talk) error {
		if err := k.echo(); err != nil {
			return err
		}
		for began := time.Now(); !l.over(0) && (limit == 0 || time.Since(began) < limit-idleSlack); {
			if err := k.rest(time.Second); err != nil {
				return err
			}
		}
		return k.echo()
	}
}

// expire waits until the proxy closes an idle connection, which it must do at idleLimit.
func (l *load) expire(k *talk) error {
	if err := k.echo(); err != nil {
		return err
	}
	for began := time.Now(); !l.over(0); {
		err := k.rest(time.Second)
		switch idle := time.Since(began); {
		case errors.Is(err, errLeft) && idle > idleLimit-time.Second:
			return errDone
		case err != nil:
			return err
		case idle > idleLimit+idleSlack:
			return fmt.Errorf("still open after %v without a byte", idle.Round(time.Second))
		}
	}
	return errDone
}

// datagrams starts UDP clients. Each datagram must come back unchanged.
func (l *load) datagrams(t *tally, clients int, address string) {
	l.add(t, clients)
	for range clients {
		l.client(func() {
			c, err := net.Dial("udp", address)
			if err != nil {
				l.ended(t, line{}, err)
				return
			}
			defer c.Close()
			t.here.Add(1)
			for !l.over(soakPace) {
				t.sent.Add(1)
				if err := echoDatagram(c); err != nil {
					l.ended(t, line{opened: time.Now()}, err)
				}
			}
		})
	}
}

// echoDatagram verifies and skips the replies to earlier datagrams. They are duplicates: a bridge floods the frames for
// a node whose link is down.
func echoDatagram(c net.Conn) error {
	id := lastID.Add(2)
	sent, _ := io.ReadAll(&rig.Pattern{ID: id, Size: 100 + rand.IntN(1300)}) // a pattern cannot fail
	c.SetDeadline(time.Now().Add(datagramTimeout))
	_, err := c.Write(sent)
	for reply := (rig.Pattern{}); err == nil && reply.ID != id; {
		got, n := make([]byte, 2048), 0
		if n, err = c.Read(got); err == nil {
			fmt.Sscanf(string(got), "[%d,%d]", &reply.ID, &reply.Size) // without this name, verify fails
			err = verify(bytes.NewReader(got[:n]), reply.ID, reply.Size)
		}
	}
	return err
}

// cached returns the exchange of an object that other clients request too. Its ID is odd, like none of a response.
func cached() exchange {
	n := rand.IntN(objects)
	return exchange{id: uint64(2*n + 1), route: "cached", manner: now, size: 1 + n*n/4}
}

// unusual returns a random exchange. A fifth goes to backends with HTTP/2.
func unusual(route string) exchange {
	size := func() int { return rand.IntN(pick(map[int]int{1: 5, 4 << 10: 85, 100 << 10: 9, 1 << 20: 1})) }
	x := newExchange(pick(map[string]int{now: 47, trailer: 47, halves: 2, late: 2, hints: 2}), size())
	x.route = route + pick(map[string]int{"": 80, "-h2": 20})
	if rand.IntN(4) == 0 {
		x.upload, x.chunked = size(), rand.IntN(2) == 0
	}
	return x
}

// pick returns a key with the probability of its value, in percent.
func pick[T comparable](percents map[T]int) (key T) {
	n := rand.IntN(100)
	for key = range percents {
		n -= percents[key]
		if n < 0 {
			break
		}
	}
	return key
}

// large returns an exchange whose response exceeds the buffers of the kernel.
func large() exchange {
	x := unusual("calm")
	x.size, x.upload = 300<<10+rand.IntN(700<<10), rand.IntN(2)*64<<10
	return x
}

// pipelined sends one request, and sometimes up to four at once.
func pipelined(route string) func(*talk) error {
	return func(k *talk) error {
		var all []exchange
		for range pick(map[int]int{1: 82, 2: 6, 3: 6, 4: 6}) {
			all = append(all, unusual(route))
		}
		return k.send(all...)
	}
}

// ending closes a connection after n calls of say, so that the load includes new ones.
func ending(n int, say func(*talk) error) func(*talk) error {
	return func(k *talk) error {
		if err := say(k); err != nil || k.count < n {
			return err
		}
		return errDone
	}
}

// abort closes or resets the connection during a request or its response. The other clients show the effect.
func (k *talk) abort() error {
	wire := k.encode(large())
	go k.Write(wire[:min(len(wire), rand.IntN(2*len(wire)))])
	k.SetReadDeadline(time.Now().Add(around(25 * time.Millisecond)))
	io.CopyN(io.Discard, k, rand.Int64N(500<<10))
	if rand.IntN(2) == 0 {
		k.Conn.(*net.TCPConn).SetLinger(0)
	}
	return errDone
}

// cancelStream resets a stream during its response, and then the connection of every fifth one.
func cancelStream(c *http.ClientConn, n int) error {
	if n%5 == 0 {
		defer c.Close()
	}
	if err := large().roundTrip(c, around(30*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}

// slowConn reads and writes little at a time, and the begin of a head in pieces of 8 bytes.
type slowConn struct{ net.Conn }

func slowed(c net.Conn) (net.Conn, error) { return slowConn{c}, nil }

func (c slowConn) Read(p []byte) (int, error) {
	time.Sleep(40 * time.Millisecond)
	return c.Conn.Read(p)
}

func (c slowConn) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		most := 4 << 10
		if n < 200 {
			most = 8
		}
		most, err = c.Conn.Write(p[n:min(len(p), n+most)])
		n += most
		time.Sleep(30 * time.Millisecond)
	}
	return n, err
}
