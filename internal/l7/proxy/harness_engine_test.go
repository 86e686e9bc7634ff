package proxy

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// BenchmarkEngine measures the CPU time of a request in the proxy, without the network.
// Writes are dropped and nothing is read, so the time includes two cheap system
// calls.
func BenchmarkEngine(b *testing.B) {
	for _, filters := range []int{0, 1, 10} {
		b.Run(fmt.Sprintf("filters=%d", filters), func(b *testing.B) {
			e := startEngine(b, filters)
			b.ReportAllocs()
			e.run(10 * engineConnections) // allocates the memory that is reused
			b.ResetTimer()
			b.ReportMetric(float64(e.run(b.N))/float64(b.N), "cpu-ns/op") // CPU time does not include other processes
		})
	}
}

func TestTheEngineBenchmarkSendsRequests(t *testing.T) {
	t.Parallel()
	for _, filters := range []int{0, 10} {
		e := startEngine(t, filters)
		e.run(3 * engineConnections)
		var served uint32
		for _, s := range e.servers {
			served += s.RequestCount
		}
		if s := e.thread.Tally.LastSeries; s == nil || s.Classes[2].Load() != uint64(served) || served < 3*engineConnections {
			t.Errorf("%d requests were not all answered with 2xx", served)
		}
	}
}

// engineConnections is the number of busy connections on either side.
const engineConnections = 64

// engineBench simulates the peers of all connections. It runs on the loop as a Runner: one
// round delivers the requests of all clients, and a later one the responses.
type engineBench struct {
	proxy   *Proxy
	thread  *server.Thread
	servers []*server.ServerH1
	ups     []*engine.ClientH1

	request, response []byte
	newURL            bool // in each request

	left  int
	round int
	begun time.Duration      // CPU time of the thread at the start
	done  chan time.Duration // CPU time of the run
}

// setHeaders returns filters that each set a field of the response.
func setHeaders(n int) (filters map[string]l7.Filter, used []string) {
	filters = map[string]l7.Filter{}
	for i := range n {
		name, header := fmt.Sprint("f", i), fmt.Sprint("X-Engine-", i)
		filters[name] = l7.Filter{Response: func(_ *l7.Session, r *l7.Response) error { r.Header.Set(header, "yes"); return nil }}
		used = append(used, name)
	}
	return filters, used
}

func startEngine(t testing.TB, filters int) *engineBench {
	bodies, used := setHeaders(filters)
	return startEngineWith(t, bodies, used)
}

// startEngineWith starts an engine whose only route has these filters.
func startEngineWith(t testing.TB, bodies map[string]l7.Filter, used []string) *engineBench {
	t.Helper()
	builders := map[string]stock.Builder{}
	for name, f := range bodies {
		builders[name] = func(config.Node) (l7.Filter, error) { return f, nil }
	}
	p, err := New(Options{Threads: 1, Filters: builders})
	if err != nil {
		t.Fatal(err)
	}
	document := pool("127.0.0.1:1")
	if len(used) > 0 {
		document = routeWithFilters(used, "127.0.0.1:1")
	}
	cfg, err := config.Parse([]byte(document), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	snapshot, err := p.Prepare(1, cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	p.Commit(snapshot)
	e := &engineBench{
		proxy: p, thread: p.server.Threads[0], done: make(chan time.Duration), request: []byte(browserRequest), response: []byte(kilobyte),
	}
	e.connect(t, snapshot.Pools[0].Members[0])
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		runtime.LockOSThread() // to measure the CPU time of this thread
		if err := e.thread.Loop.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	atEnd(t, func() { cancel(); running.Wait() })
	return e
}

// connect creates clients and idle connections to the backend.
func (e *engineBench) connect(t testing.TB, b *engine.Backend) {
	th := e.thread
	door := &server.ListenerInfo{Server: th.Server, Listener: "web", Scheme: "http", OpenCount: th.Server.OpenCounter("web")}
	limits := &b.Pool.Config.Connections
	for range engineConnections {
		th.ServeH1(nowhere(t), &server.Client{ListenerInfo: door})
		s := (*th.Clients.At(th.Clients.Length - 1)).(*server.ServerH1)
		e.servers = append(e.servers, s)
		up := &engine.ClientH1{
			Thread: th.Thread, Endpoint: b.Endpoint, Limits: limits, MaxAge: time.Hour, State: engine.ClientIdle, OpenedAt: th.Loop.Now(),
		}
		if err := up.Conn.Init(th.Loop, nowhere(t), up); err != nil {
			t.Fatal(err)
		}
		up.Transport = &up.Conn
		b.Endpoint.Open.Add(1)
		b.Endpoint.AddIdle(up, limits)
		e.ups = append(e.ups, up)
	}
}

// nowhere returns a socket whose peer drops all that it gets.
func nowhere(t testing.TB) int {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(pair[1]) })
	drop := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	if err := unix.SetsockoptSockFprog(pair[1], unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &drop); err != nil {
		t.Fatal(err)
	}
	return pair[0]
}

// run sends at least n requests and returns their CPU time.
func (e *engineBench) run(n int) time.Duration {
	e.thread.Loop.Post(func() {
		e.left, e.begun = n, threadTime()
		e.thread.Loop.Later(e)
	})
	return <-e.done
}

func threadTime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t)
	return time.Duration(t.Nano())
}

// RunLater runs one round.
func (e *engineBench) RunLater() {
	e.round++
	switch e.round % 3 {
	case 1:
		if e.left <= 0 {
			e.round = 0
			e.done <- threadTime() - e.begun
			return
		}
		e.ask()
	case 2: // a fetch of the cache begins now, and sends its head at the end of the round
	default:
		for _, up := range e.ups {
			if up.State != engine.ClientIdle {
				up.Received(e.response)
			}
		}
	}
	e.thread.Loop.Later(e)
}

func (e *engineBench) ask() {
	for _, s := range e.servers {
		if s.Req != nil { // waits for the response to the last one
			continue
		}
		if e.newURL {
			e.countUp()
		}
		s.Received(e.request)
		e.left--
	}
}

// countUp changes the URL of the next request.
func (e *engineBench) countUp() {
	for i := len("GET /some/path") - 1; ; i-- {
		e.request[i]++
		if e.request[i] <= 'z' {
			return
		}
		e.request[i] = 'a'
	}
}
