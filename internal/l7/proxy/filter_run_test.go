package proxy

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

func TestRunLastsFromTheCommitToTheLastRequestOfItsFilter(t *testing.T) {
	t.Parallel()
	type runs struct{ started, ended atomic.Int64 }
	var busy, idle, kept runs
	filterOf := func(r *runs) l7.Filter {
		return l7.Filter{Run: func(ctx context.Context) error {
			r.started.Add(1)
			<-ctx.Done()
			r.ended.Add(1)
			return nil
		}}
	}
	received, respond := make(chan bool), make(chan bool)
	o := startOrigin(t, func(c *peer) {
		received <- c.request() != ""
		<-respond
		c.send(ok)
	})
	filters := map[string]l7.Filter{"busy": filterOf(&busy), "idle": filterOf(&idle), "kept": filterOf(&kept)}
	l := startLab(t, labOptions{threads: 2, filters: filters}, pool(o.addr))
	commit := func(document string, really bool) {
		accept := func(config.Node) error { return nil }
		checks := map[string]func(config.Node) error{"busy": accept, "idle": accept, "kept": accept}
		cfg, err := config.Parse([]byte(document), config.Options{Filters: checks})
		if err != nil {
			t.Fatal(err)
		}
		s := l.prepare(1, cfg)
		if really {
			l.proxy.Commit(s)
		}
	}
	all := strings.Replace(routeWithFilters([]string{"kept", "busy"}, o.addr),
		"routes:\n", "routes:\n  - { match: { path: /idle }, filters: [idle: {}], pool: app }\n", 1)
	commit(all, false)
	commit(all, true)
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-received

	commit(routeWithFilters([]string{"kept"}, o.addr), true)
	l.await(func() bool { return idle.ended.Load() == 1 }) // so a usage scan has run
	if busy.ended.Load() != 0 {
		t.Error("Run ended during a request of its filter")
	}
	close(respond)
	c.response().want(t, "200", "ok")
	l.await(func() bool { return busy.ended.Load() == 1 && kept.started.Load() > 0 })
	if busy.started.Load() != 1 || kept.started.Load() != 1 || kept.ended.Load() != 0 {
		t.Errorf("%d and %d starts, %d ends of the kept filter; want 1, 1, 0", busy.started.Load(), kept.started.Load(), kept.ended.Load())
	}
	l.proxy.Flush()
	l.await(func() bool { return kept.ended.Load() == 1 })
}

func TestAFiltersRunLastsThroughTheDrain(t *testing.T) {
	t.Parallel()
	started := make(chan context.Context, 1)
	f := l7.Filter{Run: func(ctx context.Context) error { started <- ctx; <-ctx.Done(); return nil }}
	l := startLab(t, withF(f), routed("filters: [f]", startOrigin(t, respondWith(strings.TrimSuffix(ok, "k"))).addr))
	ctx := <-started
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	c.head()
	l.proxy.Drain(time.Now().Add(time.Hour), time.Now().Add(time.Hour))
	if ctx.Err() != nil {
		t.Error("Run ended during a request of its filter")
	}
	c.Close()
	l.proxy.Finish(time.Now(), patience)
	if ctx.Err() == nil {
		t.Error("Run continues after the drain")
	}
}

func TestRunStartsAgainAfterAPanicOrAnError(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	var panics, fails atomic.Int64
	l := startLab(t, labOptions{filters: map[string]l7.Filter{
		"panics": {Run: func(context.Context) error {
			if panics.Add(1) == 1 {
				panic("once")
			}
			return nil
		}},
		"fails": {Run: func(context.Context) error { fails.Add(1); return errors.New("always") }},
	}}, routeWithFilters([]string{"panics", "fails"}, startOrigin(t, respondWith(ok)).addr))
	l.await(func() bool { return panics.Load() == 2 && fails.Load() >= 2 })
	l.dial().get("/").want(t, "200", "ok")
	if l.count("lbd_filter_panics_total") != 1 || l.proxy.count("lbd_filter_events_total", "filter", "fails", "event", "run_failed") < 1 {
		t.Error("the panic or the error is not counted")
	}
}
