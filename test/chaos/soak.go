package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// A soak is a long load of ordinary, slow and aborting clients, with a faulty backend and reloads.
// Only requests for that backend may fail, no response may be wrong, and no truncated one may look
// whole. Before and after the load, memory, descriptors and goroutines must be equal.
const (
	sampleEvery = time.Minute
	reloadEvery = 45 * time.Second
	soakPace    = 35 * time.Millisecond
)

const soakRoutes = `
  - { match: { path: /calm/ }, pool: calm, filters: [ headers: { response: { set: { x-edge: "1" } } } ] }
  - { match: { path: /calm-h2/ }, pool: calm-h2 }
  - { match: { path: /faulty/ }, pool: faulty, timeout: { request: 3s, idle: 3s } }
  - { match: { path: /faulty-h2/ }, pool: faulty-h2, timeout: { request: 3s, idle: 3s } }`

const soakPools = `
  calm: { backends: [%[1]q, %[2]q], balance: least_request, connections: { idle_timeout: 2s, max_age: 10s } }
  calm-h2: { backends: [%[1]q, %[2]q], protocol: http2, connections: { idle_timeout: 2s, max_age: 10s } }
  faulty:
    backends: [%[1]q, %[3]q]
    connections: { idle_timeout: 2s, connect_timeout: 500ms }
    check: { http: /healthz, interval: 250ms, timeout: 250ms, rise: 1, fall: 2 }
    outlier: { consecutive_5xx: 5, eject: 1s, max_ejected: 50%% }
  faulty-h2:
    backends: [%[2]q, %[3]q]
    protocol: http2
    connections: { idle_timeout: 2s, connect_timeout: 500ms }
    check: { tcp: true, interval: 250ms, timeout: 250ms, rise: 1, fall: 2 }`

// runSoak reports whether only permitted failures occurred, and nothing leaked.
func runSoak(s *site, length time.Duration, seed uint64) (bool, error) {
	fmt.Printf("seed %d\n", seed)
	second, err := rig.HTTPOrigin(newBackend())
	if err != nil {
		return false, err
	}
	defer second.Close()
	faulty, broke := rig.FreeAddr(), make(chan error, 1)
	go func() { broke <- runFaulty(faulty, rand.New(rand.NewPCG(seed, 0))) }() // ends with the process
	s.routes, s.pools = soakRoutes, fmt.Sprintf(soakPools, s.backend.Addr, second.Addr, faulty)

	var rests [2]resources
	ok := true
	for i, length := range []time.Duration{min(length/4, time.Minute), length} { // the first load allocates all that stays
		good, err := s.soakFor(length, broke)
		if err != nil {
			return false, err
		}
		if rests[i], err = s.rest(); err != nil {
			return false, err
		}
		fmt.Printf("at rest: %v\n", rests[i])
		ok = ok && good
	}
	if grown := rests[0].grown(rests[1]); grown != "" || !ok {
		kept := s.dir + ".access.log"
		return false, errors.Join(fmt.Errorf("the soak failed: %s; the access log is %s", cmp.Or(grown, "see the table"), kept),
			os.Rename(s.accessLog, kept))
	}
	fmt.Printf("soak of %v: no wrong response, no failure with healthy backends, no leak\n", length)
	return true, nil
}

// soakFor runs the load with its reloads, and prints the resources at intervals.
func (s *site) soakFor(length time.Duration, broke <-chan error) (ok bool, err error) {
	if err := s.reload(0); err != nil {
		return false, err
	}
	l := newLoad()
	l.soak(s.ports())
	defer l.end()
	began, end, sample, reload := time.Now(), time.After(length), time.Tick(sampleEvery), time.Tick(reloadEvery)
	for err == nil {
		select {
		case <-end:
			l.end()
			return l.report(os.Stdout, length), nil
		case <-sample:
			fmt.Printf("%8s  %+v  %v\n", time.Since(began).Round(time.Second), l.sum(), s.measure())
		case <-reload:
			err = s.reload(int(time.Since(began).Seconds()))
		case err = <-broke:
		}
	}
	return false, err
}

func (l *load) soak(at ports) {
	web, secure := dialer{address(at.web), nil}, address(at.tls)
	h2 := dialer{secure, secured("h2")}
	failing := func(name string) *tally { return &tally{name: name, mayFail: true} }
	streams := func(route string) func(*http.ClientConn, int) error {
		return func(c *http.ClientConn, _ int) error { return unusual(route).roundTrip(c, patience) }
	}
	l.clients(tallyOf("keep-alive", true), 12, soakPace, web, ending(200, pipelined("calm")))
	l.clients(tallyOf("tls", true), 6, soakPace, dialer{secure, secured("http/1.1")}, ending(10, pipelined("calm")))
	l.http2(tallyOf("http2", false), 8, 3, soakPace, h2, streams("calm"))
	l.clients(tallyOf("websocket", true), 6, soakPace, dialer{web.address, upgraded}, ending(200, (*talk).echo))
	l.clients(tallyOf("tcp", true), 4, soakPace, dialer{address(at.raw), nil}, ending(200, (*talk).echo))
	l.clients(tallyOf("slow", true), 12, soakPace, dialer{web.address, slowed}, ending(1, func(k *talk) error { return k.send(large()) }))
	l.clients(tallyOf("aborting", false), 4, soakPace, web, (*talk).abort)
	l.clients(tallyOf("no handshake", false), 2, soakPace, dialer{secure, nil}, (*talk).abort)
	l.http2(failing("canceling"), 2, 1, soakPace, h2, cancelStream)
	l.clients(failing("faulty"), 8, soakPace, web, ending(200, pipelined("faulty")))
	l.http2(failing("faulty http2"), 6, 3, soakPace, h2, streams("faulty"))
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
		if n -= percents[key]; n < 0 {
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
	return large().roundTrip(c, around(30*time.Millisecond))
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
