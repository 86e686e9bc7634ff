package verdict

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var (
	altered  = map[string]Edit{"shop": {Altered: true}}
	narrowed = map[string]Edit{"shop": {Narrowed: true}}
)

// Each fault replaces the 10 requests per second that the route shop serves, while a scanner and another site continue.
func TestAFaultIsOneProblemForAsLongAsItLasts(t *testing.T) {
	testenv.SkipIfShort(t)
	loop := answered("shop", 100, 301).with(stats.RedirectLoop)
	loop.cause.Rejected = true
	for name, c := range map[string]struct {
		edits map[string]Edit // nil: there is no change
		fault []flow
		want  string
	}{
		"a low rate limit": {altered, []flow{served("shop", 1), rejected("shop", 9, 429, lb.RateLimited)},
			`^route shop rejects .*429 \(rate_limited\).* after generation 4`},
		"a low body limit": {altered, []flow{served("shop", 6), rejected("shop", 4, 413, lb.BodyTooLarge)},
			`^route shop rejects .*body_too_large.* after generation 4`},
		"a mistyped host": {narrowed, []flow{unrouted(10)}, `^route shop has lost .*no_route.* after generation 4`},
		"a route moved down": {narrowed, []flow{answered("blog", 10, 404)},
			`^route shop has lost its requests to route blog.* after generation 4`},
		"a new route above": {map[string]Edit{}, []flow{answered("new", 10, 404)},
			`^host shop.example has had an outage .*404 in pool app on route new.* after generation 4`},
		"a bad list": {map[string]Edit{}, []flow{rejected("shop", 10, 403, lb.AccessDenied)},
			`^route shop has had an outage .*access_denied.* after generation 4`},
		"a wrong port": {map[string]Edit{}, []flow{answered("shop", 10, 502).with(lb.ConnectFailed)},
			`^route shop has errors.*connect_failed\) in pool app.* after generation 4`},
		"new keys for JWTs": {nil, []flow{rejected("shop", 10, 401, lb.Unauthorized)}, `^route shop has had an outage [^;]*;[^;]*unauthorized[^;]*$`},
		"a bad release":     {nil, []flow{answered("shop", 10, 404)}, `^route shop has had an outage .*404 in pool app`},
		"a redirect loop":   {nil, []flow{loop}, `^route shop rejects .*redirect_loop`},
		"a page that raises": {nil, []flow{served("shop", 6), answered("shop", 4, 500)},
			`^route shop has errors.*500 in pool app.*: lbctl why route shop$`},
		"a sick backend": {nil, []flow{served("shop", 5).at("b:80"), answered("shop", 5, 500).at("a:80")},
			`^backend app/a:80 has errors.*also: route shop.*\[n1 n2 n3\].*drain it`},
	} {
		for seed := range uint64(3) {
			t.Run(fmt.Sprint(name, " ", seed), func(t *testing.T) {
				s := simulate(t, seed, 3)
				others := []flow{served("blog", 5).forHost("blog.example"), unrouted(2).forHost("192.0.2.1"), answered("shop", 1, 404)}
				s.run(3*time.Minute+time.Duration(seed)*time.Second, append(others, served("shop", 10))...)
				s.want()
				if c.edits != nil {
					s.change("generation 4", c.edits)
				}
				for _, d := range []time.Duration{15 * time.Second, time.Minute, 10 * time.Minute} {
					s.run(d, append(others, c.fault...)...)
					s.want(c.want)
					s.upgrade()
				}
				if c.edits != nil {
					s.change("generation 5", c.edits)
				}
				s.run(20*time.Second, append(others, served("shop", 10))...)
				if len(c.fault) > 1 { // each node needs more requests to see the end of a partial outage
					s.run(40*time.Second, append(others, served("shop", 10))...)
				}
				s.want()
			})
		}
	}
}

// The model is a site that always serves its visitors, while scanners come and go, and harmless edits are made. The last step plants
// a fault, to show that such noise does not blind the rules.
func TestScannersRaiseNoProblem(t *testing.T) {
	testenv.SkipIfShort(t)
	for seed := range uint64(24) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := simulate(t, seed, 1+int(seed%3))
			rate := []float64{0.02, 0.3, 3, 20}[seed%4]
			for range 20 {
				scan := []float64{0.5, 5, 50}[s.random.IntN(3)]
				scanner := []flow{{}, unrouted(scan), answered("shop", scan, 404), rejected("shop", scan, 429, lb.RateLimited),
					rejected("admin", scan, 403, lb.AccessDenied)}[s.random.IntN(5)]
				if n := s.random.IntN(8); n < 2 {
					s.change("an edit of another route", nil)
				} else if n == 2 && rate >= 3 { // on a quieter route, no visitor shows in time that the edit is harmless
					s.change("a harmless edit", map[string]Edit{"shop": {Altered: true, Narrowed: true}})
				}
				for range 1 + s.random.IntN(15) {
					s.run(4*time.Second, served("shop", rate), scanner)
					s.want()
				}
			}
			s.change("generation 4", altered)
			s.run(time.Duration(10+20/rate)*time.Second, rejected("shop", rate, 401, lb.Unauthorized), unrouted(5))
			s.want(`^route shop rejects .*unauthorized.* after generation 4`)
		})
	}
}

func TestAQuietSiteThatFailsEveryRequestIsAProblemInTheSum(t *testing.T) {
	s := simulate(t, 1, 3)
	for node := range 3 {
		s.want()
		s.send(answered("wiki", 0, 502).on(node + 1))
		s.run(2*time.Minute, served("shop", 10))
	}
	s.want(`^route wiki has errors: 3 of 3 requests .*\[n1 n2 n3\]`)
	s.send(served("wiki", 0))
	s.want()
}

func TestOneBrokenNodeIsNotLostInALargeCluster(t *testing.T) {
	s := simulate(t, 1, 40)
	s.run(20*time.Second, served("shop", 100), answered("shop", 2, 502).on(7))
	s.want(`^route shop has errors.*\[n7\]`)
}

func TestABackendThatOnlyRejectsIsNamed(t *testing.T) {
	s := simulate(t, 1, 3)
	s.run(time.Minute, served("shop", 10))
	s.run(15*time.Second, served("shop", 4).at("b:80"), answered("shop", 6, 404).at("a:80"))
	s.want(`^backend app/a:80 rejects .*status 404`)
	s.run(10*time.Second, served("shop", 10))
	s.want()
}

func TestABackendThatReturnsDuringAScanIsNotBlamedForIt(t *testing.T) {
	s := simulate(t, 1, 1)
	s.run(68*time.Second, served("shop", 50).at("b:80"))
	s.run(time.Second, answered("shop", 100, 404))
	s.want()
}

func TestABackendIsNotBlamedForOneBurstOfAScanner(t *testing.T) {
	s := simulate(t, 1, 1)
	s.run(time.Minute, served("shop", 5))
	s.run(9*time.Second, served("shop", 5).at("b:80"))
	s.run(2*time.Second, answered("shop", 15, 404).at("a:80"))
	s.want()
}

func TestFewOrOldErrorsAndExpensiveRequestsAreNoProblem(t *testing.T) {
	s := simulate(t, 1, 1)
	s.run(2*time.Second, answered("old", 20, 500))
	s.run(2*time.Minute, served("shop", 100), answered("shop", 1, 500), served("polls", 2).taking(20))
	s.run(10*time.Second, served("shop", 100), served("shop", 20).taking(3), served("polls", 2).taking(20))
	s.want()
	s.run(10*time.Second, served("shop", 5).taking(2))
	s.want(`^route shop is slow: most responses begin after more than 1s instead of 2.5ms`)
}

func TestABackendIsSlowIfTheBalancerHasFoundItSlow(t *testing.T) {
	for i, b := range []Backend{{Slowness: 5, Slowest: .25}, {Slowest: .25}, {Slowness: 2, Slowest: .25}, {Slowness: 5, Slowest: .025}} {
		got, _ := Judge(&Report{Long: Window{Backends: map[terms.BackendID]Backend{{Pool: "app", Address: "a:80"}: b}}})
		if (len(got) == 1) != (i == 0) {
			t.Errorf("%+v: got %+v", b, got)
		}
	}
}

func TestWhatStopsSuddenlyIsANote(t *testing.T) {
	for want, instead := range map[string]flow{
		"route shop has had no request for":            {},
		"the cache of pool app has had almost no hits": served("shop", 5).fromCache("pass"),
	} {
		s := simulate(t, 1, 3)
		for _, f := range []flow{served("shop", 5).fromCache("hit"), instead, served("shop", 5).fromCache("hit")} {
			s.run(time.Minute, f, unrouted(1))
			s.want()
			if _, notes := s.status(); f != instead && len(notes) > 0 ||
				f == instead && (len(notes) != 1 || !strings.HasPrefix(notes[0], want)) {
				t.Errorf("%s: after %+v the notes are %q", want, f, notes)
			}
		}
	}
}

func TestAHistoryIsBoundedAndEmptiesInAnHour(t *testing.T) {
	s := simulate(t, 1, 1)
	s.send(answered("shop", 0, 500))
	s.run(Step)
	h := &s.nodes[0].history
	for i := range 2 * maxCauses {
		s.send(answered("shop", 0, 404).at(fmt.Sprint(i)))
		h.Changed("a change", map[string]Edit{fmt.Sprint(i): {}})
	}
	s.run(Step)
	hasError := slices.ContainsFunc(h.Failures, func(f *failureHistory) bool { return f.Cause.Status == 500 })
	if len(h.Failures) != maxCauses+1 || !hasError || len(h.Changes) != maxChanges || len(h.Edits) != maxEdits {
		t.Errorf("%d causes, %d changes, %d edits; the error is kept: %v", len(h.Failures), len(h.Changes), len(h.Edits), hasError)
	}
	h.Advance(s.now.Add(time.Hour), s.nodes[0].stats(s.now))
	if left := len(h.Routes) + len(h.Failures) + len(h.Changes) + len(h.Edits); left > 0 || firstStep[bands] != steps {
		t.Errorf("%d entries are left, and the bands have %d of %d steps", left, firstStep[bands], steps)
	}
}

func TestOnlyEditsThatCanHarmARouteCount(t *testing.T) {
	const (
		api  = "  - { name: api, match: { host: [a.example], path: /api }, pool: app }\n"
		shop = "  - { name: shop, match: { host: [a.example] }, filters: [body: { max: 1MiB }], pool: app }\n"
		text = "listeners: { web: { bind: \":80\" } }\npools: { app: { backends: [\"10.0.0.1:80\"] } }\nroutes:\n" + api + shop
	)
	parse := func(text string) *config.Config {
		c, err := config.Parse([]byte(text), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	for edit, want := range map[[2]string]map[string]Edit{
		{"10.0.0.1", "10.0.0.2"}:                           nil,
		{"name: shop", "name: store"}:                      nil,
		{"[a.example] }", "[b.example, a.example] }"}:      nil,
		{"[a.example] }", "[a.exmaple] }"}:                 narrowed,
		{"1MiB", "1KiB"}:                                   altered,
		{api + shop, shop + api}:                           {"api": {Narrowed: true}},
		{`":80"`, `":80", filters: [body: { max: 1KiB }]`}: {"api": {Altered: true}, "shop": {Altered: true}},
	} {
		if got := EditedRoutes(parse(text), parse(strings.Replace(text, edit[0], edit[1], 1))); !maps.Equal(got, want) {
			t.Errorf("%q: got %v, want %v", edit, got, want)
		}
	}
}

func TestProblemsThatNameEachOtherAreNotLost(t *testing.T) {
	a, b := api.Problem{
		Subject: "a", Text: "fails", PartOf: []api.Subject{"missing", "b"},
	}, api.Problem{Subject: "b", PartOf: []api.Subject{"a", "b"}}
	if got := Fold([]api.Problem{a, b, a}); len(got) != 1 || !slices.Equal(got[0].Related, []string{"a fails"}) {
		t.Errorf("got %+v", got)
	}
}

func TestAChangeIsBlamedOnlyForErrorsThatFollowIt(t *testing.T) {
	for name, background := range map[string]float64{"no earlier errors": 0, "rare earlier errors": 0.1} {
		t.Run(name, func(t *testing.T) {
			s := simulate(t, 1, 1)
			healthy, broken := []flow{served("shop", 8), answered("shop", background, 500)}, answered("shop", 8, 500)
			s.run(10*time.Minute, healthy...)
			s.change("the deploy", nil)
			s.run(30*time.Second, broken)
			s.change("the attempt to repair it", nil)
			for range 60 {
				s.run(10*time.Second, broken)
				s.want(`^route shop has errors: [^;]*; this began after the deploy`)
			}
		})
	}
}
