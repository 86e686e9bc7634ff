package main

import (
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

type fault string

const (
	healthy fault = "healthy"
	slow    fault = "one is 5 times slower"
	pauses  fault = "one pauses 1 s of every 4"
	fails   fault = "one responds with errors"
	hangs   fault = "one hangs"
)

var faults = []fault{healthy, slow, pauses, fails, hangs}

const (
	workers    = 4 // requests that a backend serves at once; further requests wait
	warmUp     = 3 * time.Second
	length     = 15 * time.Second
	clientWait = 3 * time.Second
)

type result struct {
	p99        float64 // ms, of all requests
	failed     float64 // share
	hasEjected bool
}

func (r result) String() string { return fmt.Sprintf("%.0f; %.2f %%", r.p99, 100*r.failed) }

var ejections = regexp.MustCompile(`(?m)^lbd_ejections_total\S* [1-9]`)

// measure starts the backends and nodes of one subject, and sends the requests.
func measure(s scenario, f fault, who subject) (result, error) {
	var began atomic.Pointer[time.Time]
	var addrs []string
	list, count, size := "", s.backends, workers
	if who.backend == "" {
		count, size = 1, workers*s.backends
		if f != healthy {
			f, size = healthy, size-workers
		}
	}
	for range count {
		o, err := rig.HTTPOrigin(&http.Server{Handler: backend(size, f, &began), Protocols: s.protocols()})
		if err != nil {
			return result{}, err
		}
		defer o.Close()
		if who.backend == "" {
			return s.send([]string{o.Addr}, &began), nil
		}
		list, f = list+fmt.Sprintf(who.backend, o.Addr), healthy
	}
	var nodes []*rig.Running
	for range s.nodes {
		node, err := who.proxy.Start("", "{backends}", list)
		if err != nil {
			return result{}, err
		}
		defer node.Stop()
		nodes, addrs = append(nodes, node), append(addrs, node.Addr)
	}
	r := s.send(addrs, &began)
	for _, node := range nodes {
		if who.proxy.Name == "lbd" {
			page, err := rig.NewNode(builds.LBD, node.Dir).Metrics()
			if err != nil {
				return r, err
			}
			r.hasEjected = r.hasEjected || ejections.Match(page)
		}
	}
	return r, nil
}

func (s scenario) protocols() *http.Protocols {
	p := new(http.Protocols)
	p.SetHTTP1(!s.isGRPC)
	p.SetUnencryptedHTTP2(s.isGRPC)
	return p
}

// backend works for the time in the query of each request. It has its fault from began on.
func backend(workers int, f fault, began *atomic.Pointer[time.Time]) http.HandlerFunc {
	busy := make(chan struct{}, workers)
	return func(w http.ResponseWriter, r *http.Request) {
		work, err := time.ParseDuration(r.URL.RawQuery)
		if err != nil {
			return // a check
		}
		busy <- struct{}{}
		defer func() { <-busy }()
		status, code := 200, "0"
		switch since := time.Since(*began.Load()); {
		case since < 0:
		case f == slow:
			work *= 5
		case f == pauses:
			work += max(0, time.Second-since%(4*time.Second))
		case f == hangs:
			work += length + clientWait - since
		case f == fails:
			work, status, code = 0, 500, "13"
		}
		time.Sleep(work)
		if r.ProtoMajor == 1 {
			w.WriteHeader(status)
			return
		}
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set(http.TrailerPrefix+"Grpc-Status", code)
		io.WriteString(w, emptyMessage)
	}
}

const emptyMessage = "\x00\x00\x00\x00\x00"

// send sends requests at random times, whether or not the earlier ones have ended.
func (s scenario) send(addrs []string, began *atomic.Pointer[time.Time]) result {
	client := &http.Client{Timeout: clientWait, Transport: &http.Transport{MaxIdleConnsPerHost: 500, Protocols: s.protocols()}}
	defer client.CloseIdleConnections()
	random, begin := rand.New(rand.NewPCG(1, 1)), time.Now().Add(warmUp)
	began.Store(&begin)
	var (
		all    sync.WaitGroup
		mu     sync.Mutex
		times  []float64
		failed float64
	)
	pause := float64(s.work) / s.load / float64(workers*s.backends)
	for at := time.Now(); at.Before(begin.Add(length)); at = at.Add(time.Duration(random.ExpFloat64() * pause)) {
		work := float64(s.work) * math.Exp(0.5*random.NormFloat64()-0.125)
		if s.isMixed { // one request in ten costs 20 times as much
			work /= 2.9
			if random.IntN(10) == 0 {
				work *= 20
			}
		}
		url := fmt.Sprintf("http://%s/s/m?%.0fns", addrs[random.IntN(len(addrs))], work)
		time.Sleep(time.Until(at))
		all.Go(func() {
			if ok := s.succeeds(client, url); at.After(begin) {
				mu.Lock()
				defer mu.Unlock()
				times = append(times, 1000*time.Since(at).Seconds())
				if !ok {
					failed++
				}
			}
		})
	}
	all.Wait()
	return result{p99: rig.Quantile(times, 0.99), failed: failed / float64(len(times))}
}

func (s scenario) succeeds(client *http.Client, url string) bool {
	var res *http.Response
	var err error
	if s.isGRPC {
		res, err = client.Post(url, "application/grpc", strings.NewReader(emptyMessage))
	} else {
		res, err = client.Get(url)
	}
	if err != nil {
		return false
	}
	defer res.Body.Close()
	_, err = io.Copy(io.Discard, res.Body)
	return err == nil && res.StatusCode == 200 && (!s.isGRPC || res.Trailer.Get("Grpc-Status") == "0")
}
