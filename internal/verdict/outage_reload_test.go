package verdict

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
)

const renamedSites = 10

// sitesNamed returns the routes of some sites with this prefix in their names, and a flow for each.
func sitesNamed(prefix string, f flow) (routes string, flows []flow) {
	for i := range renamedSites {
		f.cause.Route = fmt.Sprint(prefix, i)
		routes += fmt.Sprintf("{ name: %s, match: { host: s%d.example }, pool: app }, ", f.cause.Route, i)
		flows = append(flows, f.forHost(fmt.Sprintf("s%d.example", i)))
	}
	return routes, flows
}

func TestCountsUnderAnOldLabelEndNoOutageAtTheNextEditOrUpgrade(t *testing.T) {
	const extra = "{ name: extra, match: { host: extra.example }, pool: app }"
	old, oldFlows := sitesNamed("old", served("", 4))
	renamed, healthy := sitesNamed("new", served("", 4))
	_, broken := sitesNamed("new", answered("", 4, 404))
	removed := served("extra", 4).forHost("extra.example")
	for name, next := range map[string]func(*simulation){
		"edit": func(s *simulation) {
			s.nodes[0].history.Configured(withRoutes(t, renamed), withRoutes(t, renamed+extra))
		},
		"upgrade": func(s *simulation) {
			s.upgrade()
			s.nodes[0].history.Configured(nil, withRoutes(t, renamed))
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := simulate(t, 1, 1)
			h := &s.nodes[0].history
			s.run(2*time.Minute+3*time.Second, append(oldFlows, removed)...) // the last seconds are read after the edit
			h.Configured(withRoutes(t, old+extra), withRoutes(t, renamed))
			s.run(25*time.Second, healthy...)
			s.run(40*time.Second, broken...)
			places, hosts := len(h.Places), len(h.Hosts)
			next(s)
			if got := s.pages(); len(got) != renamedSites || len(h.Places) != places || len(h.Hosts) != hosts {
				t.Errorf("%d of %d places and %d of %d hosts are left, and the pages are %q",
					len(h.Places), places, len(h.Hosts), hosts, got)
			}
		})
	}
}

func TestALabelThatNeitherConfigurationHasClosesNothing(t *testing.T) {
	s, routes := simulate(t, 1, 1), withRoutes(t, "{ name: shop, pool: app }")
	others := served("shop", 30).forHost("a.example")
	s.run(2*time.Minute, others, served("shop", 2), served("leftover", 0.1))
	s.run(time.Minute, others, answered("shop", 2, 404))
	s.nodes[0].history.Configured(routes, routes)
	s.want(`^host shop.example has had an outage`)
}

func TestTheRemovalOfARouteEndsNoOutageOfAnotherRouteOfItsHost(t *testing.T) {
	const shop = "{ name: shop, pool: app }"
	for seed := range uint64(20) { // maps have a random order
		s := simulate(t, seed, 1)
		s.run(2*time.Minute, served("shop", 5), served("api", 5))
		s.run(time.Minute, answered("shop", 5, 404), served("api", 5))
		s.nodes[0].history.Configured(withRoutes(t, "{ name: api, match: { path: /api }, pool: app }, "+shop), withRoutes(t, shop))
		s.want(`^route shop has had an outage`)
	}
}

func TestRoutesOfOneHostAndPoolKeepTheirOwnOutagesThroughARename(t *testing.T) {
	const routes = "{ name: old-api, match: { path: /api }, pool: app }, { name: old-shop, pool: app }"
	s := simulate(t, 1, 1)
	s.run(2*time.Minute, served("old-shop", 5), served("old-api", 5))
	s.run(time.Minute, answered("old-shop", 5, 404), served("old-api", 5))
	s.nodes[0].history.Configured(withRoutes(t, routes), withRoutes(t, strings.ReplaceAll(routes, "old-", "")))
	s.want(`^route shop has had an outage`)
}

func TestARenamedRouteHasItsProblemsOnlyUnderItsNewName(t *testing.T) {
	for name, rate := range map[string]float64{"some requests fail": 8, "it has never served": 0} {
		t.Run(name, func(t *testing.T) {
			s := simulate(t, 1, 1)
			s.run(2*time.Minute+3*time.Second, served("old", rate), answered("old", 2, 500))
			s.nodes[0].history.Configured(withRoutes(t, "{ name: old, pool: app }"), withRoutes(t, "{ name: shop, pool: app }"))
			for range 12 {
				s.run(10*time.Second, served("shop", rate), answered("shop", 2, 500))
				problems, notes := Judge(s.reports()...)
				text := fmt.Sprint(problems, notes)
				if !strings.Contains(text, "route shop") || strings.Contains(text, "route old") {
					t.Fatalf("the status is %s", text)
				}
			}
		})
	}
}

func TestARenamedRouteIsSlowOnlyUnderItsNewName(t *testing.T) {
	s := simulate(t, 1, 1)
	s.run(2*time.Minute, served("old", 8))
	s.run(20*time.Second, served("old", 8).taking(3))
	s.want(`^route old is slow`)
	s.nodes[0].history.Configured(withRoutes(t, "{ name: old, pool: app }"), withRoutes(t, "{ name: shop, pool: app }"))
	for range 3 {
		s.want(`^route shop is slow`)
		s.run(Step, served("shop", 8).taking(3))
	}
}

func TestOnlyARouteThatIsStillCountedGetsANoteForItsSilence(t *testing.T) {
	const old, renamed = "{ name: old, pool: app }", "{ name: shop, pool: app }"
	const redirect = ", redirect: { host: a.example } }"
	for name, c := range map[string]struct {
		before, after string
		first, then   flow
		want          string
	}{
		"it is renamed":                {old, renamed, served("old", 5), served("shop", 5), ""},
		"it redirects, and is renamed": {"{ name: old" + redirect, "{ name: shop" + redirect, served("old", 5), served("shop", 5), ""},
		"it leaves the overflow":       {old, old, served(stats.Other, 5), served("old", 5), ""},
		"it joins the overflow":        {old, renamed, served("old", 5), served(stats.Other, 5), ""},
		"it is renamed, and silent":    {old, renamed, served("old", 5), served("shop", 0), "route shop has had no request"},
	} {
		t.Run(name, func(t *testing.T) {
			s := simulate(t, 1, 1)
			s.run(2*time.Minute+3*time.Second, c.first)
			s.nodes[0].history.Configured(withRoutes(t, c.before), withRoutes(t, c.after))
			s.run(90*time.Second, c.then)
			s.upgrade()
			_, notes := s.status()
			if got := strings.Join(notes, "\n"); (got == "") != (c.want == "") || !strings.HasPrefix(got, c.want) {
				t.Errorf("the notes are %q, want %q", notes, c.want)
			}
		})
	}
}
