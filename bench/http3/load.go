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
	large = 64 << 20
	gib   = 1 << 30
)

var zeros = make([]byte, large)

// startOrigin runs a backend that responds to /N with N bytes, after it has read the request.
func startOrigin() (*rig.Origin, error) {
	return rig.HTTPOrigin(&http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		size, _ := strconv.Atoi(r.URL.Path[1:])
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Length", strconv.Itoa(size))
		w.Write(zeros[:size])
	})})
}

func perRequest(p *rig.Running) (float64, error) {
	seconds, err := perExchange(p, 16, 10, 0, small)
	return seconds * 1e6, err
}

func perDownload(p *rig.Running) (float64, error) {
	seconds, err := perExchange(p, 2, 1, 0, large)
	return seconds * gib / large, err
}

func perUpload(p *rig.Running) (float64, error) {
	seconds, err := perExchange(p, 2, 1, large, small)
	return seconds * gib / large, err
}

func perHandshake(p *rig.Running) (float64, error) {
	seconds, err := cpuPer(p, 8, func(int) error { return visit(p.Addr) })
	return seconds * 1e6, err
}

// perExchange returns the CPU seconds per request with bodies of these sizes.
func perExchange(p *rig.Running, clients, streams, up, down int) (float64, error) {
	var conns []*quic.Conn
	for range clients {
		c, err := dial(nil, p.Addr)
		if err != nil {
			return 0, err
		}
		defer hangUp(c)
		conns = append(conns, c)
	}
	request := newRequest(up, down)
	return cpuPer(p, clients*streams, func(i int) error { return request.send(conns[i%clients]) })
}

// cpuPer repeats work in n goroutines for one round, and returns the proxy's CPU seconds per call.
func cpuPer(p *rig.Running, n int, work func(i int) error) (float64, error) {
	before := p.CPU()
	calls, err := rig.RepeatFor(n, *length, work)
	return (p.CPU() - before).Seconds() / float64(calls), err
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
	before, request := p.Memory(), newRequest(0, small)
	conns := make(chan *quic.Conn, *connections)
	var begun atomic.Int64
	err = rig.Repeat(16, func() bool { return begun.Add(1) <= int64(*connections) }, func(int) error {
		c, err := dial(transport, p.Addr)
		if err != nil {
			return err
		}
		conns <- c
		return request.send(c)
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
