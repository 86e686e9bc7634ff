package main

import (
	"net/http"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// bystanders are eight clients that use the proxy during an attack, half of them with HTTP/2.
type bystanders []rig.Probe

// impact is the outcome of the bystanders' requests.
type impact struct {
	requests, failed int
	p99              time.Duration // median of the rounds' 99th percentiles, because the machine is shared
	failure          string        // the last one
}

const (
	pace  = 10 * time.Millisecond
	round = 1500 * time.Millisecond
)

func newBystanders(r *rig.Running) (all bystanders) {
	for i := range 8 {
		var p http.Protocols
		addr := r.Addr
		if i%2 == 0 {
			p.SetHTTP1(true)
		} else {
			p.SetUnencryptedHTTP2(true)
			addr = r.H2
		}
		all = append(all,
			rig.Probe{Client: &http.Client{Transport: &http.Transport{Protocols: &p}, Timeout: patience}, URL: "http://" + addr + "/"})
	}
	return all
}

func (b bystanders) close() {
	for _, p := range b {
		p.Client.CloseIdleConnections()
	}
}

// watch measures the impact of f.
func (b bystanders) watch(f func()) (out impact) {
	var rounds [][]time.Duration
	for _, s := range rig.Watch(b, pace, f) {
		out.requests++
		if s.Err != nil {
			out.failed++
			out.failure = s.Err.Error()
		}
		n := int((s.Start + s.Took) / round)
		for len(rounds) <= n {
			rounds = append(rounds, nil)
		}
		rounds[n] = append(rounds[n], s.Took)
	}
	out.p99 = medianP99(rounds)
	return out
}

// medianP99 leaves out rounds with fewer than 20 requests, such as the last one.
func medianP99(rounds [][]time.Duration) time.Duration {
	var all []time.Duration
	for _, took := range rounds {
		if len(took) >= 20 || len(rounds) == 1 {
			all = append(all, rig.Quantile(took, 0.99))
		}
	}
	return rig.Median(all)
}
