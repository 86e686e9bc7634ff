package filter

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

func TestRateLimitLimitsConcurrentRequests(t *testing.T) {
	entered, release := make(chan bool), make(chan bool)
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		entered <- true
		<-release
	})
	p := proxytest.Start(t, All, through(`rate_limit: { in_flight: 2, by: "header:x-user" }`, backend))
	done := make(chan int, 10)
	start := func(user string) {
		go func() { done <- get(t, p.URL, "X-User", user).StatusCode }()
	}
	start("a")
	start("a")
	<-entered
	<-entered
	start("a")
	if status := <-done; status != 429 {
		t.Errorf("a third concurrent request got %d", status)
	}
	start("b")
	<-entered
	for range 3 {
		release <- true
		if status := <-done; status != 200 {
			t.Errorf("got %d", status)
		}
	}
	for p.Stats().Requests > 0 { // a request counts until it is logged
	}
	start("a")
	<-entered
	release <- true
	if status := <-done; status != 200 {
		t.Errorf("a request after the others got %d", status)
	}
}

// In any order of begins and ends, exactly the requests above the limit are rejected.
func TestConcurrentRequestsAreCountedExactly(t *testing.T) {
	counts, err := stock.OwnCounts()
	if err != nil {
		t.Fatal(err)
	}
	round := 0
	rapid.Check(t, func(t *rapid.T) {
		round++
		limit := rapid.IntRange(1, 3).Draw(t, "limit")
		l := &limiter{counts: counts, rate: stock.Rate{InFlight: limit}, key: func(s *l7.Session) (uint64, error) {
			return counts.Key(fmt.Sprint(round, s.Request.Header.Get("x-user"))), nil
		}}
		f := l7.Filter{Request: l.request, Log: l.release}
		running := map[string][]*l7.Session{}
		for range rapid.IntRange(0, 60).Draw(t, "steps") {
			user := rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "user")
			if rapid.Bool().Draw(t, "ends") && len(running[user]) > 0 {
				f.Log(running[user][0], nil)
				running[user] = running[user][1:]
				continue
			}
			s := &l7.Session{Start: time.Now(), Request: &l7.Request{Header: l7.Header{{Name: "x-user", Value: user}}}}
			_, err := f.Request(s)
			if full := len(running[user]) >= limit; full != (err != nil) {
				t.Fatalf("%d of %d requests run: got %v", len(running[user]), limit, err)
			}
			if err == nil {
				running[user] = append(running[user], s)
			} else {
				f.Log(s, err) // the Log phase of a rejected request releases nothing
			}
		}
		for _, all := range running {
			for _, s := range all {
				f.Log(s, nil)
			}
		}
	})
}

func BenchmarkInFlight(b *testing.B) {
	f := limit(b, `{ in_flight: 10 }`)
	s := &l7.Session{Start: time.Now(), Request: &l7.Request{}}
	b.ReportAllocs()
	for b.Loop() {
		f.Request(s)
		f.Log(s, nil)
	}
}
