package main

import (
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// Sizes of bodies.
const (
	small = 1 << 10
	mib   = 1 << 20
	large = 64 * mib
)

// The requests of all rows.
var (
	page     = newRequest(0, small)
	segment  = newRequest(0, mib)
	download = newRequest(0, large)
	upload   = newRequest(large, small)
)

// zeros is an array because it must not count as heap, which would delay the collections of serveBare.
var zeros [large]byte

// startOrigin runs a backend that responds to /N with N bytes, after it has read the request.
func startOrigin() (*rig.Origin, error) {
	return rig.HTTPOrigin(&http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		size, _ := strconv.Atoi(r.URL.Path[1:])
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Length", strconv.Itoa(size))
		w.Write(zeros[:size])
	})})
}

func perRequest(p *rig.Running) (float64, error) { return perExchange(p, 16, 10, page) }

func perSegment(p *rig.Running) (float64, error) { return perExchange(p, 8, 1, segment) }

func perDownload(p *rig.Running) (float64, error) {
	cost, err := perExchange(p, 2, 1, download)
	return cost * mib / large, err
}

func perUpload(p *rig.Running) (float64, error) {
	cost, err := perExchange(p, 2, 1, upload)
	return cost * mib / large, err
}

func perHandshake(p *rig.Running) (float64, error) {
	return cpuPer(p, 8, func(int) error { return visit(p.Addr) })
}

// perExchange returns the CPU time per request, in µs.
func perExchange(p *rig.Running, clients, streams int, r request) (float64, error) {
	var conns []*quic.Conn
	for range clients {
		c, err := dial(nil, p.Addr)
		if err != nil {
			return 0, err
		}
		defer hangUp(c)
		conns = append(conns, c)
	}
	return cpuPer(p, clients*streams, func(i int) error { return r.send(conns[i%clients]) })
}

// cpuPer repeats work in n goroutines for one round, and returns the proxy's CPU time per call, in µs.
// It begins with half a round that does not count: a proxy that was idle first has page faults.
func cpuPer(p *rig.Running, n int, work func(i int) error) (float64, error) {
	if _, err := rig.RepeatFor(n, rounds.Length/2, work); err != nil {
		return 0, err
	}
	before := p.CPU()
	calls, err := rig.RepeatFor(n, rounds.Length, work)
	return float64((p.CPU() - before).Microseconds()) / float64(calls), err
}

// settleTime lets the proxies return unused memory to the system.
const settleTime = 12 * time.Second

// perConnection returns the growth of resident memory per connection that has had one request, in KB.
func perConnection(p *rig.Running) (float64, error) {
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}
	defer socket.Close()
	transport := &quic.Transport{Conn: socket}
	defer transport.Close()
	before := p.Memory()
	conns := make(chan *quic.Conn, *connections)
	var begun atomic.Int64
	err = rig.Repeat(16, func() bool { return begun.Add(1) <= int64(*connections) }, func(int) error {
		c, err := dial(transport, p.Addr)
		if err != nil {
			return err
		}
		conns <- c
		return page.send(c)
	})
	close(conns)
	time.Sleep(settleTime)
	growth := p.Memory() - before
	for c := range conns {
		if err == nil && c.Context().Err() != nil {
			err = errors.New("a connection ended before the measurement")
		}
		hangUp(c)
	}
	return float64(growth) / float64(*connections) / 1000, err
}
