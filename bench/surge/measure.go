package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	backends, workers = 3, 4
	meanWork          = 100 * time.Millisecond
	capacity          = float64(backends * workers * time.Second / meanWork)
	regularLoad       = 0.6
	patience          = 10 * time.Second

	// The results omit the first seconds of the event, in which the backends' queues fill and drain.
	before, settling, length, after = 10 * time.Second, 10 * time.Second, 30 * time.Second, 10 * time.Second
)

// result describes the last 20 s of the event, except for Recovery and Failed.
type result struct {
	Regulars float64       // the share of their requests that succeeded
	P95      time.Duration // 95th percentile of the latency of the regulars' successful requests
	Use      float64       // the share of the workers' time that went into responses that reached a client
	Recovery int           // the last second after the event in which over 5 requests of regulars failed or took over 1 s
	Failed   int           // all failed requests of the run

	Visits [classes]visits // in a flood of scrapers, in place of the other fields
}

func (r result) String() string {
	return fmt.Sprintf("%.1f %%; %d ms; %.0f %%", 100*r.Regulars, r.P95.Milliseconds(), 100*r.Use)
}

type request struct {
	sent, done    time.Time
	work          time.Duration // as the backend has measured it
	isRegular, ok bool
}

// experiment is one event with one proxy.
type experiment struct {
	scenario
	network    byte // its clients have the addresses 127.network.0.0/16
	proxies    []string
	begin, end time.Time

	running  sync.WaitGroup
	mu       sync.Mutex // guards requests
	requests []request
}

func measure(s scenario, p subject, network byte) (result, error) {
	e := &experiment{scenario: s, network: network}
	list := ""
	for range backends {
		addr, stop, err := startBackend(s.gunicorn)
		if err != nil {
			return result{}, err
		}
		defer stop()
		list += fmt.Sprintf(p.backend, addr)
	}
	key, err := os.CreateTemp("", "surge-key-")
	if err != nil {
		return result{}, err
	}
	defer os.Remove(key.Name())
	if _, err := fmt.Fprintf(key, "%x\n", sha256.Sum256([]byte(key.Name()))); err != nil {
		return result{}, err
	}
	first := rig.FreeAddr()
	for i, bind := 0, first; i < max(1, s.nodes); i, bind = i+1, rig.FreeAddr() {
		cluster := ""
		if s.isFlood() && s.nodes > 0 { // the nodes need one secret for their cookies
			cluster = fmt.Sprintf("cluster: { bind: %q, join: [%q], key_file: %q }", bind, first, key.Name())
		}
		node, err := p.proxy.Start("", "{backends}", list, "{name}", fmt.Sprint("node-", i), "{cluster}", cluster)
		if err != nil {
			return result{}, err
		}
		defer node.Kill()
		e.proxies = append(e.proxies, node.Addr)
	}
	time.Sleep(3 * time.Second) // the first checks pass meanwhile
	if s.isFlood() {
		return e.flood(), nil
	}
	e.begin = time.Now().Add(before)
	e.end = e.begin.Add(length)
	e.running.Go(e.sendRegulars)
	time.Sleep(time.Until(e.begin))
	e.sendStrangers()
	e.running.Wait()
	return e.result(), nil
}

// application is the backend for gunicorn. Its checks need a worker too.
const application = `import time, urllib.parse
def app(environ, respond):
    began = time.monotonic_ns()
    time.sleep(int(dict(urllib.parse.parse_qsl(environ["QUERY_STRING"])).get("work", 0)) / 1e9)
    respond("200 OK", [("Content-Length", "0"), ("Worked", f"{time.monotonic_ns() - began}ns")])
    return []
`

// startBackend starts a server with four workers and a queue. It finishes a request even if its client has left.
func startBackend(gunicorn bool) (addr string, stop func(), err error) {
	if gunicorn {
		p := rig.Proxy{Name: "gunicorn", Config: application + "bind = '127.0.0.1:{port}'\n", File: "app.py",
			Command: func(dir, file string) *exec.Cmd {
				return exec.Command("gunicorn", "--config", file, "--chdir", dir, "--workers", strconv.Itoa(workers),
					"--log-level", "critical", "app:app")
			}}
		server, err := p.Start("")
		if err != nil {
			return "", nil, err
		}
		return server.Addr, server.Kill, nil
	}
	busy := make(chan struct{}, workers)
	quiet := log.New(io.Discard, "", 0) // a collapsed backend may run out of files
	server, err := rig.HTTPOrigin(&http.Server{ErrorLog: quiet, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		number := func(name string) int64 {
			n, _ := strconv.ParseInt(r.FormValue(name), 10, 64)
			return n
		}
		w.Header().Set("Content-Type", "text/html")
		time.Sleep(time.Duration(number("wait")))
		if number("work") == 0 {
			return
		}
		busy <- struct{}{}
		defer func() { <-busy }()
		began, work := time.Now(), time.Duration(number("work"))
		if time.Now().UnixNano() < number("slow_until") {
			work *= 3
		}
		time.Sleep(work + max(0, time.Until(time.Unix(0, number("paused_until")))))
		w.Header().Set("Worked", time.Since(began).String())
	})})
	if err != nil {
		return "", nil, err
	}
	return server.Addr, func() { server.Close() }, nil
}

// client returns a client with its own address. Each of its connections goes to a random node, as behind a router.
func (e *experiment) client(n int, keepsAlive bool) *http.Client {
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, e.network, byte(n>>8), byte(n))}}
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return d.DialContext(ctx, network, e.proxies[rand.IntN(len(e.proxies))])
	}
	return &http.Client{
		Timeout: patience, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: !keepsAlive, MaxIdleConnsPerHost: 1000},
	}
}

// arrive calls send at the times of a Poisson process, with a number and the work of the request. All subjects get the same ones.
func (e *experiment) arrive(from, until time.Time, perSecond float64, send func(n int, work time.Duration)) {
	random := rand.New(rand.NewPCG(uint64(perSecond), 0))
	for n := 0; from.Before(until); n++ {
		time.Sleep(time.Until(from))
		work := workFor(random.NormFloat64())
		e.running.Go(func() { send(n, work) })
		from = from.Add(time.Duration(random.ExpFloat64() / perSecond * float64(time.Second)))
	}
}

// workFor turns a normal distribution into a log-normal one around meanWork.
func workFor(normal float64) time.Duration {
	return time.Duration(float64(meanWork) * math.Exp(0.5*normal-0.125))
}

const regulars = 100

func (e *experiment) sendRegulars() {
	var clients [regulars]*http.Client
	for i := range clients {
		clients[i] = e.client(i, true)
	}
	e.arrive(e.begin.Add(-before), e.end.Add(after), regularLoad*capacity, func(_ int, work time.Duration) {
		e.get(clients[rand.IntN(regulars)], work, true)
	})
}

func (e *experiment) sendStrangers() {
	visit := func(n int, work time.Duration) { e.get(e.client(regulars+n, false), work, false) }
	switch e.event {
	case crowd:
		e.arrive(e.begin, e.end, (e.load-regularLoad)*capacity, visit)
	case polls:
		e.arrive(e.begin, e.end, 50, func(n int, _ time.Duration) { visit(n, 0) })
	case burst:
		for n := range 500 {
			e.running.Go(func() { visit(n%50, workFor(rand.NormFloat64())) })
		}
	case scraper:
		c := e.client(regulars, true)
		for range 500 {
			e.running.Go(func() {
				for time.Now().Before(e.end) {
					if !e.get(c, workFor(rand.NormFloat64()), false) {
						time.Sleep(time.Second)
					}
				}
			})
		}
	}
}

// url tells the backend how to behave. A request without work is a long poll.
func (e *experiment) url(work time.Duration) string {
	url, since := fmt.Sprintf("http://shop.example/?work=%d", work), time.Since(e.begin)
	switch {
	case work == 0:
		url += fmt.Sprintf("&wait=%d", 8*time.Second)
	case since < 0, since > length:
	case e.event == remote:
		url += fmt.Sprintf("&wait=%d", 2*time.Second)
	case e.event == creep:
		url += fmt.Sprintf("&wait=%d", since/15)
	case e.event == slowDB:
		url += fmt.Sprintf("&slow_until=%d", e.end.UnixNano())
	case e.event == stall:
		url += fmt.Sprintf("&paused_until=%d", e.begin.Add(12*time.Second).UnixNano())
	}
	return url
}

func (e *experiment) get(c *http.Client, work time.Duration, isRegular bool) bool {
	r := request{sent: time.Now(), isRegular: isRegular}
	for try := 1; ; try++ {
		if res, err := c.Get(e.url(work)); err == nil {
			_, err = io.Copy(io.Discard, res.Body)
			res.Body.Close()
			r.work, _ = time.ParseDuration(res.Header.Get("Worked")) // a poll has none
			r.ok = err == nil && res.StatusCode == http.StatusOK
		}
		if r.ok || e.event != stall || try == 3 || time.Since(e.end) > after {
			break
		}
		time.Sleep(time.Second)
	}
	r.done = time.Now()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.requests = append(e.requests, r)
	return r.ok
}

func (e *experiment) result() (out result) {
	const seconds = float64((length - settling) / time.Second)
	isLate := func(t time.Time) bool { return t.Sub(e.begin) > settling && t.Before(e.end) }
	var latencies []time.Duration
	asked, bad := 0, map[int]int{}
	for _, r := range e.requests {
		took := r.done.Sub(r.sent)
		if !r.ok {
			out.Failed++
		} else if isLate(r.done) {
			out.Use += r.work.Seconds() / seconds / (backends * workers)
		}
		if r.isRegular && isLate(r.sent) {
			asked++
			if r.ok {
				latencies = append(latencies, took)
			}
		}
		if r.isRegular && (!r.ok || took > time.Second) {
			second := int(r.sent.Sub(e.end).Seconds() + 1)
			bad[second]++
			if bad[second] > 5 {
				out.Recovery = max(out.Recovery, second)
			}
		}
	}
	out.Regulars, out.P95 = float64(len(latencies))/float64(asked), rig.Quantile(latencies, 0.95)
	return out
}
