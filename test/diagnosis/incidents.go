package main

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/cirque-lb/lb/internal/testing/lan"
)

// In these incidents every health check passes, and most have no 5xx either.

const (
	apiRoute  = "  - { name: api, match: { listener: [web], host: docs.example, path: /api }, pool: api }\n"
	docsRoute = "  - { name: docs, match: { listener: [web], host: docs.example }, pool: docs }\n"
)

// visitSites gives the sites of the incidents the healthy past that lbd compares with.
func (s *site) visitSites(ctx context.Context) {
	s.stopVisits = map[string]context.CancelFunc{}
	for _, url := range []string{"docs.example/api", "pay.example/", "/search", "/upload", "/login", "/feed", "/cached"} {
		ctx, stop := context.WithCancel(ctx)
		s.stopVisits[url] = stop
		s.visit(ctx, 1, url, 1)
	}
}

func (s *site) incidents() []fault {
	const afterEdit = `.*this began after generation \d+@edge-2`
	nothing := func(context.Context) error { return nil }
	return []fault{
		{"a quiet site that fails once on each node", s.visitWiki, "status", `on edge-1, edge-2, edge-3: route wiki has errors: 3 of 3`},
		{"the error of that site", nothing, "why route wiki", `edge-3 .*connection refused`},
		{"the start of that problem", nothing, "events", `problem.start +route wiki`},
		{"a shadowed route", s.mistake(apiRoute+docsRoute, docsRoute+apiRoute), "status",
			`route api has lost its requests to route docs.*404` + afterEdit},
		{"a mistyped host", s.mistake("host: pay.example", "host: pay.exmaple"), "status",
			`route pay has lost its requests.*no_route` + afterEdit},
		{"a low rate limit", s.mistake("per_second: 500", "per_second: 0.5"), "status",
			`on edge-2: route search rejects .*rate_limited` + afterEdit},
		{"a low body limit", s.mistake("1MiB", "1KiB"), "status", `on edge-2: route upload rejects .*body_too_large` + afterEdit},
		{"a redirect loop", s.release("/login", 0), "status", `on edge-2: route login rejects .*redirect_loop`},
		{"a backend that has only 404s", s.release("/images", 4), "status", `on edge-2: backend images/` + backendAt(0) + ` rejects .*404`},
		{"gRPC errors", s.release("/calls", 1), "status", `route calls has errors.*gRPC status UNAVAILABLE`},
		{"the message of those calls", nothing, "why", `/calls .*UNAVAILABLE.* no database`},
		{"a cache without hits", s.stopCaching, "status", `note: the cache of pool shop has had almost no hits`},
		{"no traffic for a minute", s.stopFeed, "status", `note: route feed has had no request`},
		{"the end of all mistakes", s.correctMistakes, "events", `problem.end +route upload`},
	}
}

// mistake edits the file of the involved node.
func (s *site) mistake(right, wrong string) func(context.Context) error {
	return func(context.Context) error {
		s.mistakes = append(s.mistakes, right, wrong)
		return s.reloadInvolved()
	}
}

func (s *site) reloadInvolved() error {
	return errors.Join(s.configure(1, s.version), s.involved().Ctl("config", "reload"))
}

// correctMistakes waits for as long as a problem must be absent before it ends.
func (s *site) correctMistakes(ctx context.Context) error {
	s.mistakes = nil
	s.broken.Clear()
	err := s.reloadInvolved()
	pause(ctx, 10*time.Second)
	return err
}

// release breaks the application at a path, and starts further clients for it.
func (s *site) release(path string, clients int) func(context.Context) error {
	return func(ctx context.Context) error {
		s.broken.Store(path, true)
		s.visit(ctx, 1, path, clients)
		return nil
	}
}

func (s *site) isBroken(path string) bool {
	_, is := s.broken.Load(path)
	return is
}

func misbehave(w http.ResponseWriter, r *http.Request, backend int) {
	switch path := r.URL.Path; {
	case path == "/login":
		http.Redirect(w, r, path, http.StatusFound)
	case path == "/images" && backend == 0:
		http.NotFound(w, r)
	case path == "/calls":
		w.Header().Set("Grpc-Status", "14")
		w.Header().Set("Grpc-Message", "no database")
	case path == "/cached":
		w.Header().Set("Set-Cookie", "visitor=1")
	}
}

// stopCaching returns when the stored response has expired.
func (s *site) stopCaching(ctx context.Context) error {
	s.broken.Store("/cached", true)
	pause(ctx, 2*time.Second)
	return nil
}

// stopFeed returns so that the command has until the end of the silent minute.
func (s *site) stopFeed(ctx context.Context) error {
	s.stopVisits["/feed"]()
	pause(ctx, time.Minute-namedWithin)
	return nil
}

// visitWiki spreads three requests over the nodes, and over more than a minute.
func (s *site) visitWiki(ctx context.Context) error {
	for node := range lan.Nodes {
		if node > 0 {
			pause(ctx, 35*time.Second)
		}
		request(ctx, clientOn(s.visitor), node, "/wiki")
	}
	return nil
}
