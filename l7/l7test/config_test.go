package l7test_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/l7test"
)

func TestAFilterOnManyRoutesStartsOnceAndKeepsItsConditions(t *testing.T) {
	counting := func(starts *int) l7.Filter {
		return l7.Filter{
			Start:   func(context.Context) error { *starts++; return nil },
			Request: func(*l7.Session) (*l7.Response, error) { return &l7.Response{Status: 403}, nil },
		}
	}
	var starts [2]int
	var filters []l7.Filter
	for i := range starts { // closures of one literal are different filters
		filters = append(filters, counting(&starts[i]))
	}
	var c config.Config
	for i := range 30 {
		guard := config.Conditional{Filter: filters[i%2], Unless: []config.Match{{Query: map[string]config.Values{"key": {"~"}}}}}
		c.Routes = append(c.Routes, config.Route{
			Match: config.Match{Path: []string{fmt.Sprint("/", i)}}, Filters: []config.Filter{config.Compress{}, guard},
			Respond: &config.Respond{},
		})
	}
	p := l7test.StartConfig(t, &c)
	if starts != [2]int{1, 1} {
		t.Errorf("the filters have started %v times", starts)
	}
	for path, want := range map[string]int{"/0": 403, "/29": 403, "/29?key=1": 200} {
		res, err := http.Get(p.URL + path)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != want {
			t.Errorf("%s: status %d, want %d", path, res.StatusCode, want)
		}
	}
}

// fatalRecorder passes on the message with which a test would end.
type fatalRecorder struct {
	testing.TB
	message chan string
}

func (r fatalRecorder) Fatal(args ...any) {
	r.message <- fmt.Sprint(args...)
	runtime.Goexit()
}

func TestWhatWouldNotWorkEndsTheTest(t *testing.T) {
	pool := func(p config.Pool) config.Config { return config.Config{Pools: map[string]config.Pool{"app": p}} }
	route := func(f config.Filter) config.Config {
		return config.Config{Routes: []config.Route{{Filters: []config.Filter{f}, Respond: &config.Respond{}}}}
	}
	for want, c := range map[string]config.Config{
		"health check of pool app": pool(config.Pool{
			Backends: []config.Backend{{Address: "10.0.0.1:80"}}, Check: &config.Check{TCP: true},
		}),
		"discovery of pool app":            pool(config.Pool{Discover: &config.Discovery{DNS: "app.example:80"}}),
		"host name in app.example:80":      pool(config.Pool{Backends: []config.Backend{{Address: "app.example:80"}}}),
		"Config.Routes[0].Filters[0].File": route(config.ErrorPage{File: "missing.html"}),
		"failed: no list":                  route(l7.Filter{Start: func(context.Context) error { return errors.New("no list") }}),
	} {
		r := fatalRecorder{t, make(chan string, 1)}
		go func() {
			defer close(r.message)
			l7test.StartConfig(r, &c)
		}()
		if got := <-r.message; !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
