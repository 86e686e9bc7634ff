package verdict

import (
	"fmt"
	"math"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A situation is two healthy minutes, followed by something else.
type situation struct {
	before, after []flow
	want          string // matches a problem that pages; "" if the site stays healthy
}

func shop(rate float64) []flow { return []flow{served("shop", rate)} }

func abandoned(rate, seconds float64) flow {
	return answered("shop", rate, 0).with(lb.ClientAbort).taking(seconds)
}

func sockets(rate, seconds float64) flow { return answered("shop", rate, 101).taking(seconds) }

func toSignIn(rate float64) flow { return rejected("shop", rate, 302, lb.Unauthorized) }

func toHTTPS(route string, rate float64) flow {
	f := answered(route, rate, 301).plain()
	f.toHTTPS = true
	return f
}

func otherSites() (all []flow) {
	for i := range 49 {
		all = append(all, served(fmt.Sprint("s", i), 0.5).forHost(fmt.Sprintf("s%d.example", i)))
	}
	return all
}

var situations = map[string]situation{
	"a release has the wrong base path": {shop(4), []flow{answered("shop", 4, 404)}, `^route shop .*404 in pool app`},
	"a release redirects every page":    {shop(1), []flow{answered("shop", 20, 308).inBurstsOf(20)}, `^route shop .*308.*curl -IL`},
	"one site of 50 loses its database": {append(otherSites(), served("shop", 1)), append(otherSites(), answered("shop", 1, 500)),
		`^route shop .*500`},
	"every gRPC call fails":    {shop(4), []flow{served("shop", 4).withGRPC(14)}, `^route shop .*UNAVAILABLE`},
	"WebSockets close at once": {[]flow{sockets(2, 20)}, []flow{sockets(2, 0.01)}, `^route shop .*WebSockets that closed`},
	"TCP backends accept and close": {[]flow{connections(4, 5, 5)}, []flow{connections(4, 5, 0)},
		`^listener db .*without a byte from pool app`},
	"the certificate expires": {[]flow{handshakes(3, "")}, []flow{handshakes(3, "certificate_expired")},
		`^listener web .*certificate_expired`},
	"the intermediate certificate is missing": {[]flow{handshakes(4, "")}, []flow{handshakes(2.4, ""), handshakes(1.6, "unknown_ca")},
		`^listener web .*unknown_ca`},
	"the sign-on gateway rejects everybody": {[]flow{served("shop", 4), toSignIn(0.2)}, []flow{toSignIn(4.2)}, `^route shop .*unauthorized`},
	"a CDN's visitors share a rate limit": {shop(6),
		[]flow{served("shop", 2).from(visitors, 1), rejected("shop", 4, 429, lb.RateLimited).from(visitors, 1)}, `^route shop .*rate_limited`},

	"long polls end less often": {[]flow{served("shop", 2.2).taking(8), abandoned(0.8, 8)},
		[]flow{served("shop", 0.2).taking(10), served("shop", 1.3).taking(25), abandoned(1.5, 10)}, ""},
	"five scanners arrive": {[]flow{served("shop", 2), handshakes(2, "")}, []flow{served("shop", 2), handshakes(2, ""),
		answered("shop", 3, 404).from(visitors, 5), handshakes(4, "").from(visitors, 5), unrouted(1).forHost("192.0.2.1").from(visitors, 5),
		handshakes(1, "unknown_ca").from(visitors, 5), handshakes(1, "not_tls").forHost(noHost).from(visitors, 5)}, ""},
	"a mirror lacks more packages": {[]flow{served("shop", 2.8), answered("shop", 1.2, 404)},
		[]flow{served("shop", 2.4), answered("shop", 1.6, 404)}, ""},
	"another balancer checks the ports": {[]flow{handshakes(1, ""), connections(1, 5, 5)}, []flow{handshakes(1, ""), connections(1, 5, 5),
		handshakes(3, "closed").forHost(noHost).from(visitors, 3), connections(3, 0, 0).from(visitors, 3)}, ""},

	"two hosts redirect to each other": {shop(4), []flow{answered("shop", 4, 301).to("a.example"),
		answered("shop", 4, 301).forHost("a.example").to("shop.example")}, `^route shop .*redirect_loop`},
	"a redirect to HTTPS loops there": {[]flow{served("shop", 4).plain(), served("shop", 1)},
		[]flow{toHTTPS("shop", 4), answered("shop", 20, 301).with(stats.RedirectLoop)}, `^route shop .*(redirect_loop|to_https)`},
	"a redirect to HTTPS returns through a CDN": {[]flow{served("shop", 2).plain()}, []flow{toHTTPS("shop", 40).inBurstsOf(20)},
		`^route shop .*to_https`},
	"a redirect to HTTPS finds no listener": {[]flow{served("shop", 4).plain()}, []flow{toHTTPS("shop", 4)}, `^route shop .*to_https`},
	"every page leads to a foreign login":   {shop(4), []flow{answered("shop", 4, 302).to("a.example")}, `^route shop .*302`},
	"one tenant of two gets only 404s": {[]flow{served("shop", 4).forHost("a.example"), served("shop", 8)},
		[]flow{served("shop", 4).forHost("a.example"), answered("shop", 8, 404)}, `^host shop.example .*404`},
	"the backends get a new CA": {shop(3), []flow{answered("shop", 3, 502).with(lb.UpstreamTLS)}, `^route shop .*upstream_tls`},
	"the clients' certificates expire": {[]flow{handshakes(2, "").from(0, 3)}, []flow{handshakes(6, "client_certificate").from(0, 3)},
		`^listener web .*client_certificate`},
	"four requests in ten raise":             {shop(20), []flow{served("shop", 12), answered("shop", 8, 500)}, `^route shop .*500`},
	"the pool hangs until its clients leave": {shop(5), []flow{abandoned(5, 10)}, `^route shop .*no response from pool app`},
	"downloads break off":                    {shop(3), []flow{served("shop", 3).with(lb.UpstreamReset)}, `^route shop .*upstream_reset`},
	"one tenant of a wildcard route is gone": {[]flow{served("shop", 30).forHost("a.example"), served("shop", 2)},
		[]flow{served("shop", 30).forHost("a.example"), answered("shop", 2, 404)}, `^host shop.example .*404`},
	"pages are forbidden, so browsers fetch no images": {[]flow{served("shop", 30).inBurstsOf(15)}, []flow{answered("shop", 2, 403)},
		`^route shop .*403`},
	"a database turns its one application away": {[]flow{connections(10, 5, 5).from(0, 1)},
		[]flow{connections(30, 0, 0).with(lb.UpstreamReset).from(0, 1)}, `^listener db .*upstream_reset`},
	"old clients lose their cipher": {[]flow{handshakes(40, "")}, []flow{handshakes(28, "").from(0, 170), handshakes(12, "no_cipher").from(170, 70)},
		`^listener web .*no_cipher`},

	"a botnet guesses passwords": {shop(3), []flow{served("shop", 3), answered("shop", 60, 401).from(visitors, 20000)}, ""},
	"a crawler leaves as a scanner arrives": {[]flow{served("shop", 1), served("shop", 10).from(visitors, 1)},
		[]flow{served("shop", 1), answered("shop", 10, 404).from(visitors+1, 1)}, ""},
	"the visitors leave, and the bots stay": {[]flow{served("shop", 10), answered("shop", 3, 404).from(visitors, 500)},
		[]flow{served("shop", 1), answered("shop", 3, 404).from(visitors, 500)}, ""},
	"impatient clients leave a search": {[]flow{served("shop", 4).taking(0.3), abandoned(1, 0.1)},
		[]flow{served("shop", 2).taking(0.3), abandoned(6, 0.1)}, ""},
	"a greedy client meets its rate limit": {[]flow{served("shop", 5), served("shop", 8).from(visitors, 1)},
		[]flow{served("shop", 5), served("shop", 10).from(visitors, 1), rejected("shop", 90, 429, lb.RateLimited).from(visitors, 1)}, ""},
	"caches begin to revalidate": {shop(10), []flow{served("shop", 1), answered("shop", 9, 304)}, ""},
	"a newsletter has a broken link": {[]flow{served("shop", 5).inBurstsOf(10)},
		[]flow{served("shop", 5).inBurstsOf(10), answered("shop", 10, 404).from(visitors, 5000)}, ""},
	"a link shortener gets busier": {[]flow{answered("shop", 20, 302), served("shop", 0.5)},
		[]flow{answered("shop", 80, 302), served("shop", 0.5)}, ""},
	"a batch job ends, and polls for more work": {[]flow{served("shop", 2), served("shop", 20).from(visitors, 1)},
		[]flow{served("shop", 2), answered("shop", 1, 404).from(visitors, 1)}, ""},
	"a crawler reaches the pages that are gone": {[]flow{served("shop", 2), served("shop", 5).from(visitors, 2)},
		[]flow{served("shop", 2), answered("shop", 5, 410).from(visitors, 2)}, ""},
}

// pages returns the problems of the only node that would wake somebody.
func (s *simulation) pages() (lines []string) {
	n := s.nodes[0]
	problems, _ := Judge(n.history.Report("n1", nil, nil))
	for _, p := range problems {
		if p.Pages {
			lines = append(lines, string(p.Subject)+" "+p.Text+": "+p.Do)
		}
	}
	return lines
}

// play returns how long after the change the first page came, or 0. It fails if an outage is named wrongly, or does not last.
func (c situation) play(t *testing.T, seed uint64) (after time.Duration) {
	s := simulate(t, seed, 1)
	s.run(2*time.Minute, c.before...)
	for d := Step; d <= 5*time.Minute; d += Step {
		s.run(Step, c.after...)
		got := s.pages()
		if after == 0 && len(got) > 0 {
			after = d
		}
		if after > 0 && c.want != "" && !slices.ContainsFunc(got, regexp.MustCompile(c.want).MatchString) {
			t.Fatalf("seed %d: after %v the pages are %q", seed, d, got)
		}
	}
	if c.want != "" {
		s.run(3*time.Minute, c.before...)
		s.want()
	}
	return after
}

func TestOutagesPageWithinAMinuteAndHealthySitesNever(t *testing.T) {
	for name, c := range situations {
		t.Run(name, func(t *testing.T) {
			var times []time.Duration
			for seed := range testenv.Amount[uint64](40, 5) {
				times = append(times, c.play(t, seed))
			}
			slices.Sort(times)
			t.Logf("%s: the first page came after %v to %v, with a median of %v", name, times[0], slices.Max(times), times[len(times)/2])
			if latest := slices.Max(times); c.want == "" && latest > 0 || c.want != "" && (times[0] == 0 || latest > time.Minute) {
				t.Errorf("the first pages came after %v, where 0s means never", times)
			}
		})
	}
}

func TestAnswersThatABackendGivesOnPurposeAreAnOutageButWakeNobody(t *testing.T) {
	others := served("shop", 2)
	for name, c := range map[string]struct{ before, after []flow }{
		"a firewall's new rules block most pages": {shop(8), []flow{others, answered("shop", 6, 406)}},
		"a customer spends a quota": {[]flow{others, served("shop", 5).from(visitors, 6)},
			[]flow{others, answered("shop", 5, 429).from(visitors, 6)}},
		"a gRPC client spends a quota": {[]flow{others, served("shop", 5).from(visitors, 6)},
			[]flow{others, served("shop", 5).withGRPC(8).from(visitors, 6)}},
		"a site is gone":   {shop(5), []flow{answered("shop", 5, 410)}},
		"a site has moved": {shop(5), []flow{answered("shop", 5, 301).to("a.example")}},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(5) {
				if after := (situation{c.before, c.after, ""}).play(t, seed); after > 0 {
					t.Errorf("seed %d: a page came after %v", seed, after)
				}
				s := simulate(t, seed, 1)
				s.run(2*time.Minute, c.before...)
				s.run(time.Minute, c.after...)
				s.want(`^route shop has had an outage`)
			}
		})
	}
}

func TestARedirectToHTTPSThatVisitorsFollowWakesNobodyUntilItLoops(t *testing.T) {
	for name, plainRoute := range map[string]string{"one route": "shop", "a route for each listener": "old"} {
		t.Run(name, func(t *testing.T) {
			for seed := range testenv.Amount[uint64](20, 4) {
				s := simulate(t, seed, 1)
				s.run(2*time.Minute, served(plainRoute, 4).plain(), served("shop", float64(seed%2)))
				for _, flows := range [][]flow{
					{toHTTPS(plainRoute, 4), served("shop", 4)},
					{toHTTPS(plainRoute, 0.5).from(visitors, 500), served("shop", 0.05)}, // at night, bots follow no redirect
					{toHTTPS(plainRoute, 4), served("shop", 4)},
				} {
					for range 20 * stepsPerMinute {
						s.run(Step, flows...)
						if got := s.pages(); len(got) > 0 {
							t.Fatalf("seed %d: the pages are %q", seed, got)
						}
					}
					s.upgrade()
				}
				s.want(`has had an outage .*to_https`)
				s.run(time.Minute, toHTTPS(plainRoute, 4), answered("shop", 20, 301).with(stats.RedirectLoop))
				if len(s.pages()) == 0 {
					t.Errorf("seed %d: the loop wakes nobody", seed)
				}
			}
		})
	}
}

func TestARedirectToHTTPSStopsPagingOnceVisitorsArrive(t *testing.T) {
	for name, broken := range map[string][]flow{
		"a loop":           {toHTTPS("old", 4), answered("shop", 40, 301).with(stats.RedirectLoop)},
		"a closed port":    {toHTTPS("old", 4)},
		"errors":           {toHTTPS("old", 4), answered("shop", 4, 500)},
		"a CDN that loops": {toHTTPS("old", 40), served("shop", 0.1)},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range testenv.Amount[uint64](10, 2) {
				s := simulate(t, seed, 1)
				s.run(2*time.Minute, served("old", 4).plain())
				for range 5 {
					s.run(time.Minute, broken...)
					if got := s.pages(); len(got) == 0 {
						t.Fatalf("seed %d: the fault wakes nobody", seed)
					}
				}
				s.run(6*time.Minute, toHTTPS("old", 4), served("shop", 4))
				if got := s.pages(); len(got) > 0 {
					t.Fatalf("seed %d: after the repair, the pages are %q", seed, got)
				}
				s.want(`^route old has had an outage .*were then served with HTTPS`)
			}
		})
	}
}

func TestSitesOfOneListenerBeginToRedirectToHTTPSInTurn(t *testing.T) {
	for seed := range testenv.Amount[uint64](10, 2) {
		s := simulate(t, seed, 1)
		api := served("api", 4).forHost("a.example")
		s.run(2*time.Minute, served("shop", 6).plain(), api.plain())
		s.run(3*time.Minute, toHTTPS("shop", 6), served("shop", 6), api.plain())
		for range 3 * stepsPerMinute {
			s.run(Step, toHTTPS("shop", 6), served("shop", 6), toHTTPS("api", 4).forHost("a.example"), api)
			if got := s.pages(); len(got) > 0 {
				t.Fatalf("seed %d: the pages are %q", seed, got)
			}
		}
	}
}

func TestTheStatusSaysWhetherVisitorsFollowARedirectToHTTPS(t *testing.T) {
	for rate, want := range map[float64]string{4: "were then served with HTTPS", 0: "did not see their clients served with HTTPS"} {
		s := simulate(t, 1, 1)
		s.run(2*time.Minute, served("old", 4).plain())
		s.run(time.Minute, toHTTPS("old", 4), served("shop", rate))
		s.want(`^route old has had an outage .*to_https.*` + want)
	}
}

func TestAPartialOutagePagesIfItSuddenlyBecomesTotalButNotAtNight(t *testing.T) {
	for _, age := range []time.Duration{time.Minute, time.Hour} {
		sudden, night := simulate(t, 1, 1), simulate(t, 1, 1)
		tabs := answered("shop", 5, 401).from(visitors, 30)
		for _, s := range []*simulation{sudden, night} {
			s.run(2*time.Minute, served("shop", 3), served("shop", 5).from(visitors, 30))
			s.run(age, served("shop", 3), tabs)
		}
		sudden.run(time.Minute, answered("shop", 3, 401), tabs)
		sudden.upgrade()
		sudden.run(time.Hour, answered("shop", 3, 401), tabs)
		if got := sudden.pages(); len(got) != 1 {
			t.Errorf("after a sudden fall the pages are %q", got)
		}
		for rate := 3.0; rate > 0.001; rate *= 0.8 {
			night.run(5*time.Minute, served("shop", rate), tabs)
			if got := night.pages(); len(got) > 0 {
				t.Fatalf("at %.2f visitors a second the pages are %q", rate, got)
			}
		}
	}
}

func TestAHarmlessOutageDoesNotHideALaterFault(t *testing.T) {
	tenant := func(f flow) flow { return f.from(visitors, 30) }
	second := func(f flow) flow { return f.from(visitors+30, 30) }
	healthy := []flow{served("shop", 5), tenant(served("shop", 5))}
	gone, quota, moved := tenant(answered("shop", 5, 410)), tenant(answered("shop", 5, 429)), answered("shop", 5, 301).to("a.example")
	newcomers := func(f flow) flow { return f.from(visitors, 60000) }
	for name, c := range map[string]struct {
		harmless, later []flow
		want            string
	}{
		"a tenant is gone, and then a release breaks": {append(shop(5), gone), []flow{gone, answered("shop", 5, 404)}, `later, .*404`},
		"a tenant is gone, and then the pool hangs":   {append(shop(5), gone), []flow{gone, abandoned(5, 10)}, `later, .*no response`},
		"a quota is spent, and then the sign-on gateway rejects most": {append(shop(5), quota),
			[]flow{quota, served("shop", 1.5), toSignIn(3.5)}, `later, .*unauthorized`},
		"a quota is spent, and then most requests raise": {append(shop(5), quota),
			[]flow{quota, served("shop", 1.5), answered("shop", 3.5, 500)}, `later, .*500`},
		"a site has moved, and then redirects to itself": {[]flow{newcomers(moved)},
			[]flow{newcomers(answered("shop", 5, 301).with(stats.RedirectLoop))}, `later, .*redirect_loop`},

		"a second tenant leaves":     {append(shop(5), gone), []flow{gone, answered("shop", 5, 410)}, ""},
		"a few requests raise":       {append(shop(5), quota), []flow{quota, served("shop", 4.8), answered("shop", 0.2, 500)}, ""},
		"a botnet meets a deny rule": {[]flow{moved}, []flow{moved, newcomers(rejected("shop", 20, 403, lb.Unauthorized))}, ""},
		"a second quota is spent": {[]flow{served("shop", 2), second(served("shop", 3)), quota},
			[]flow{served("shop", 2), answered("shop", 0.05, 500), second(answered("shop", 3, 429)), quota}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range testenv.Amount[uint64](20, 4) {
				s := simulate(t, seed, 1)
				s.run(2*time.Minute, healthy...)
				s.run([]time.Duration{time.Minute, 20 * time.Minute}[seed%2], c.harmless...)
				for range 2 { // a fault that returns pages again
					if got := s.pages(); len(got) > 0 {
						t.Fatalf("seed %d: without the fault, the pages are %q", seed, got)
					}
					s.run(time.Minute, c.later...)
					s.upgrade()
					s.run(time.Minute, c.later...)
					if got := s.pages(); (len(got) > 0) != (c.want != "") || !regexp.MustCompile(c.want).MatchString(strings.Join(got, "\n")) {
						t.Fatalf("seed %d: the pages are %q, want %q", seed, got, c.want)
					}
					s.run(3*time.Minute, c.harmless...)
				}
			}
		})
	}
}

func TestErrorsThatAStrangerAddsAreAProblemButWakeNobody(t *testing.T) {
	scanner := func(rate float64, status int) flow { return answered("shop", rate, status).from(visitors, 1) }
	for name, flows := range map[string][]flow{
		"on a busy site":                  {served("shop", 5), scanner(2, 500)},
		"between the visitors of a night": {served("shop", 0.1).inBurstsOf(10), scanner(1, 500)},
		"among pages that it gets":        {scanner(4, 200), scanner(1, 500)},
		"where visitors get many 404s":    {served("shop", 2), answered("shop", 2, 404), scanner(2, 500)},
		"among pages that do not exist":   {scanner(2, 404), scanner(1, 500)},
		"now and then":                    {scanner(0.002, 500)},
	} {
		t.Run(name, func(t *testing.T) {
			s, wasProblem := simulate(t, 1, 1), false
			s.send(served("shop", 0))
			for range 4 * 60 {
				s.run(15*time.Second, flows...)
				if got := s.pages(); len(got) > 0 {
					t.Fatalf("the pages are %q", got)
				}
				problems, _ := s.status()
				wasProblem = wasProblem || len(problems) > 0
			}
			if !wasProblem {
				t.Error("the status never reported the errors")
			}
		})
	}
}

func TestErrorsThatGrowSlowlyPageBeforeTheyHitHalfOfTheRequests(t *testing.T) {
	s := simulate(t, 1, 1)
	s.run(5*time.Minute, served("shop", 5))
	for percent := 1.0; percent <= 90; percent++ {
		s.run(30*time.Second, served("shop", 5-percent/20), answered("shop", percent/20, 500))
		if got := s.pages(); percent >= 50 && len(got) == 0 {
			t.Fatalf("%.0f %% of errors wake nobody", percent)
		}
	}
}

func TestARouteWithOnlyErrorsPagesWithoutAHealthyPast(t *testing.T) {
	never := simulate(t, 1, 1)
	never.run(time.Minute, answered("shop", 1, 500))
	quiet := simulate(t, 1, 1)
	quiet.run(15*time.Minute, served("shop", 0.01))
	quiet.run(17*time.Minute, answered("shop", 0.05, 500))
	for _, s := range []*simulation{never, quiet} {
		for range 3 { // also when the history holds no served request any more
			if got := s.pages(); len(got) != 1 || !strings.HasPrefix(got[0], "route shop has errors") {
				t.Fatalf("the pages are %q", got)
			}
			s.run(time.Hour, answered("shop", 0.05, 500))
		}
	}
}

func withRoutes(t *testing.T, routes string) *config.Config {
	c, err := config.Parse([]byte("listeners: { web: { bind: ':80' } }\npools: { app: { backends: ['10.0.0.1:80'] } }\nroutes: ["+routes+"]"),
		config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestAnOutageEndsOnlyWithServiceOrByDecision(t *testing.T) {
	for name, end := range map[string]func(*simulation){
		"service returns at night":          func(s *simulation) { s.run(2*time.Minute, served("shop", 0.5)) },
		"service returns for a few clients": func(s *simulation) { s.run(10*time.Minute, served("shop", 0.02)) },
		"the route is removed":              func(s *simulation) { s.nodes[0].history.Configured(nil, withRoutes(t, "{ name: blog, pool: app }")) },
		"the route responds": func(s *simulation) {
			s.nodes[0].history.Configured(nil, withRoutes(t, "{ name: shop, respond: { status: 410 } }"))
		},
		"a day has passed": func(s *simulation) {
			s.run(22 * time.Hour)
			s.want(`^route shop has had an outage for 23h`)
			s.run(time.Hour)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := simulate(t, 1, 1)
			s.run(2*time.Minute, served("shop", 5))
			s.run(time.Minute, answered("shop", 5, 404))
			s.change("generation 2", nil)
			s.nodes[0].history.Configured(nil, withRoutes(t, "{ name: shop, pool: app }"))
			s.upgrade()
			s.run(time.Hour) // the clients have given up
			s.want(`^route shop has had an outage for 1h.*there were no requests`)
			end(s)
			s.want()
		})
	}
}

func TestASecondOutageOnAYoungNodePages(t *testing.T) {
	loop := answered("shop", 5, 301).with(stats.RedirectLoop)
	for seed := range testenv.Amount[uint64](40, 5) {
		s := simulate(t, seed, 1)
		s.run(2*time.Minute, served("shop", 5))
		for round := range 3 {
			s.run(90*time.Second, loop)
			if got := s.pages(); len(got) != 1 {
				t.Fatalf("seed %d: in outage %d the pages are %q", seed, round+1, got)
			}
			s.run(25*time.Second, served("shop", 5))
			if got := s.pages(); len(got) > 0 {
				t.Fatalf("seed %d: after outage %d the pages are %q", seed, round+1, got)
			}
			s.upgrade()
		}
	}
}

func TestAnEarlierIdleOrBadMinuteHidesNoOutage(t *testing.T) {
	failing := answered("shop", 20, 500)
	for name, past := range map[string]func(*simulation){
		"an idle minute":       func(s *simulation) { s.run(5*time.Minute, served("shop", 20)); s.run(90 * time.Second) },
		"an idle quarter hour": func(s *simulation) { s.run(Step, served("shop", 20)); s.run(15 * time.Minute) },
		"a bad start":          func(s *simulation) { s.run(Step, served("shop", 1)); s.run(2*time.Minute, failing) },
	} {
		for seed := range testenv.Amount[uint64](20, 3) {
			s := simulate(t, seed, 1)
			past(s)
			s.run(40*time.Second, served("shop", 20))
			s.run(15*time.Second, failing)
			if got := s.pages(); len(got) != 1 || !strings.HasPrefix(got[0], "route shop has had an outage") {
				t.Errorf("%s, seed %d: the pages are %q", name, seed, got)
			}
			s.run(2*time.Minute, served("shop", 20))
			if got := s.pages(); len(got) > 0 {
				t.Errorf("%s, seed %d: after the recovery, the pages are %q", name, seed, got)
			}
		}
	}
}

func TestTheOutageOfOneHostEndsIfItGetsARouteThatResponds(t *testing.T) {
	const shop, gone = "{ name: shop, pool: app }", "{ match: { host: shop.example }, respond: { status: 410 } }, "
	s, others := simulate(t, 1, 1), served("shop", 30).forHost("a.example")
	s.run(2*time.Minute, others, served("shop", 2))
	s.run(time.Minute, others, answered("shop", 2, 404))
	for _, routes := range []string{
		"{ match: { host: shop.example, path: /robots.txt }, respond: { status: 200 } }, " + shop,
		"{ match: { host: shop.example, path: /api }, pool: app }, " + gone + shop,
	} {
		s.nodes[0].history.Configured(nil, withRoutes(t, routes))
		s.want(`^host shop.example has had an outage`)
	}
	s.nodes[0].history.Configured(nil, withRoutes(t, gone+shop))
	s.want()
}

func TestAnEditOfARouteDoesNotEndItsOutage(t *testing.T) {
	const shop, other = "{ match: { host: shop.example }, pool: app }", "{ name: other, match: { host: a.example }, pool: app }"
	const maintenance = "{ match: { host: shop.example, not: { client: 10.0.0.0/8 } }, respond: { status: 503 } }, "
	for name, c := range map[string]struct{ before, after, want string }{
		"it gets a name":       {shop, "{ name: shop, match: { host: shop.example }, pool: app }", `^route shop has had.*why route shop$`},
		"it gets a host":       {shop, "{ match: { host: [shop.example, b.example] }, pool: app }", `^route 'host shop.example.b.example' has had`},
		"it gets a wildcard":   {shop, "{ match: { host: '*.example' }, pool: app }", `^route 'host ..example' has had`},
		"it gets a condition":  {shop, "{ match: { host: shop.example, method: GET }, pool: app }", `^route 'host shop.example, method GET.*' has had`},
		"it is merged":         {shop + "," + other, strings.Replace(other, "a.example", "[a.example, shop.example]", 1), `^host shop.example has had`},
		"it is internal":       {maintenance + shop, maintenance + shop + "," + other, `^route 'host shop.example' has had`},
		"it is below a regexp": {shop, "{ name: shop, match: { host: '~^s' }, pool: app }, " + shop + ", { respond: { status: 404 } }", `has had`},

		"it is removed":              {shop + "," + other, other, ""},
		"another site replaces it":   {shop, other, ""},
		"it gets a maintenance page": {shop, maintenance + shop, ""},
		"all get a maintenance page": {shop, strings.Replace(maintenance, "host: shop.example,", "", 1) + shop, ""},
	} {
		t.Run(name, func(t *testing.T) {
			s := simulate(t, 1, 1)
			s.run(2*time.Minute, served("host shop.example", 5))
			s.run(time.Minute, answered("host shop.example", 5, 404))
			s.nodes[0].history.Configured(withRoutes(t, c.before), withRoutes(t, c.after))
			s.run(time.Minute)
			got := s.pages()
			if c.want == "" && len(got) > 0 || c.want != "" && (len(got) != 1 || !regexp.MustCompile(c.want).MatchString(got[0])) {
				t.Errorf("the pages are %q, want %q", got, c.want)
			}
		})
	}
}

func TestASiteThatIsRemovedWithItsCertificateHasNoOutage(t *testing.T) {
	s, blog := simulate(t, 1, 1), []flow{served("blog", 2).forHost("a.example"), handshakes(2, "").forHost("a.example")}
	s.run(2*time.Minute, append(blog, served("shop", 3), handshakes(3, ""))...)
	s.nodes[0].history.Configured(nil, withRoutes(t, "{ name: blog, pool: app }"))
	s.run(2*time.Minute, append(blog, handshakes(3, "distrusted"))...)
	s.want()
}

// Behind a proxy that lbd does not trust, a scanner's losses look like those of visitors.
func TestAScannerAtTheVisitorsAddressDoesNotProlongAnOutage(t *testing.T) {
	s, visits := simulate(t, 1, 1), served("shop", 5).from(0, 1)
	s.run(2*time.Minute, visits)
	s.run(20*time.Second, answered("shop", 5, 404).from(0, 1))
	s.want(`^route shop has had an outage`)
	s.run(90*time.Second, visits, answered("shop", 5, 404).from(0, 1))
	s.want()
}

func TestTheUsualScannersDoNotProlongAnOutageIntoTheNight(t *testing.T) {
	s, scanners := simulate(t, 1, 1), answered("shop", 1, 404).from(visitors, 50)
	s.run(2*time.Minute, served("shop", 10), scanners)
	s.run(15*time.Minute, answered("shop", 10, 404), scanners)
	s.run(15*time.Minute, answered("shop", 1, 404), scanners)
	s.want(`^route shop has had an outage`)
	s.run(5*time.Minute, served("shop", 1), scanners)
	s.want()
}

func TestTheMorningsTrafficDoesNotEndAPartialOutage(t *testing.T) {
	s := simulate(t, 1, 1)
	s.run(2*time.Minute, served("shop", 5))
	s.run(15*time.Minute, served("shop", 2.5), answered("shop", 2.5, 404))
	s.run(5*time.Minute, served("shop", 10), answered("shop", 10, 404))
	s.want(`^route shop has had an outage`)
}

func TestEachRouteOfOneClientHasItsOwnOutage(t *testing.T) {
	s := simulate(t, 1, 1)
	s.run(2*time.Minute, served("api", 5).from(0, 1), served("shop", 5).from(0, 1))
	s.run(10*time.Second, answered("api", 5, 404).from(0, 1)) // the requests of the other route hang
	s.run(30*time.Second, answered("api", 5, 404).from(0, 1), abandoned(5, 10).from(0, 1))
	s.want(`^route api has had an outage`, `^route shop has had an outage`)
}

func TestTheOnlyClientOfAHostPagesOnlyIfARouteNamesTheHost(t *testing.T) {
	const named = "{ name: shop, match: { host: [a.example, shop.example] }, pool: app }"
	others, caller := served("shop", 30).forHost("a.example"), func(f flow) flow { return f.from(visitors, 1) }
	for routes, pages := range map[string]bool{
		"{ name: shop, pool: app }": false, "{ name: shop, match: { host: '*.example' }, pool: app }": false, named: true,
	} {
		for _, status := range []int{404, 500} {
			for seed := range testenv.Amount[uint64](10, 2) {
				s := simulate(t, seed, 1)
				h := &s.nodes[0].history
				*h = History{}
				h.Configured(nil, withRoutes(t, routes)) // at a start, this may precede Begin
				h.Begin(s.now, stats.Stats{})
				s.run(90*time.Second, others, caller(served("shop", 3)))
				for _, rate := range []float64{3, 3, 3, 0} {
					s.run(40*time.Second, others, caller(answered("shop", rate, status)))
					if got := s.pages(); (len(got) > 0) != pages {
						t.Fatalf("seed %d: with %s and status %d, the pages are %q", seed, routes, status, got)
					}
					s.upgrade()
				}
				s.want(`^host shop.example has had an outage`)
				h.Configured(withRoutes(t, routes), withRoutes(t, named))
				if len(s.pages()) == 0 {
					t.Errorf("seed %d: the host wakes nobody although a route now names it", seed)
				}
			}
		}
	}
}

// Each listener counts a client again, and so does each worker.
func TestAClientOnSeveralListenersIsOneClient(t *testing.T) {
	others := served("shop", 30).forHost("a.example")
	for name, c := range map[string]struct{ secondNetwork, pages int }{"one client": {visitors, 0}, "two clients": {visitors + 1, 1}} {
		s := simulate(t, 1, 1)
		for _, status := range []int{200, 404, 404} {
			f := answered("shop", 2, status)
			s.run(90*time.Second, others, others.plain(), f.from(visitors, 1), f.plain().from(c.secondNetwork, 1))
			s.upgrade()
		}
		s.want(`^host shop.example has had an outage`)
		if got := s.pages(); len(got) != c.pages {
			t.Errorf("with %s, the pages are %q", name, got)
		}
	}
}

func TestTheOutageOfAHostWithOneClientPagesOnceItHitsAnother(t *testing.T) {
	s, others := simulate(t, 1, 1), served("shop", 30).forHost("a.example")
	s.run(90*time.Second, others, served("shop", 3).from(visitors, 1))
	s.run(time.Minute, others, answered("shop", 3, 404).from(visitors, 1))
	if got := s.pages(); len(got) > 0 {
		t.Errorf("with one client, the pages are %q", got)
	}
	s.run(10*time.Second, others, answered("shop", 3, 404))
	if got := s.pages(); len(got) != 1 {
		t.Errorf("with more clients, the pages are %q", got)
	}
}

// New workers count a host only after they have served it.
func TestTheStatusDoesNotClaimThatAnUncountedHostHasNoRequests(t *testing.T) {
	s, others := simulate(t, 1, 1), served("shop", 30).forHost("a.example")
	s.run(90*time.Second, others, served("shop", 3))
	s.run(time.Minute, others, answered("shop", 3, 404))
	s.nodes[0].attempts, s.nodes[0].tally = telemetry.Attempts{}, telemetry.Tally{}
	s.upgrade()
	s.run(2*time.Minute, others, answered("shop", 3, 404))
	s.want(`^host shop.example has had an outage for .*: no requests were served in the last 1m0s, instead of 1`)
}

func TestAQuietHostWithSeveralVisitorsPagesAlthoughNoRouteNamesIt(t *testing.T) {
	s, others := simulate(t, 1, 1), served("shop", 10).forHost("a.example")
	s.run(20*time.Minute, others, served("shop", 0.25))
	s.run(10*time.Minute, others, answered("shop", 0.25, 404))
	if got := s.pages(); len(got) != 1 {
		t.Errorf("the pages are %q", got)
	}
}

func TestHostsCannotCrowdOutRoutes(t *testing.T) {
	s := simulate(t, 1, 1)
	s.run(time.Minute, served("shop", 5))
	for i := range 2 * stats.MaxHostAttempts {
		s.send(served("any", 0).forHost(fmt.Sprintf("h%d.example", i)))
	}
	s.run(time.Minute, served("shop", 5))
	if n := len(s.nodes[0].history.Hosts); n != maxHostPlaces {
		t.Errorf("the history has %d hosts", n)
	}
	s.run(time.Minute, answered("shop", 5, 404))
	s.want(`^route shop has had an outage`)
}

// A busySite has 1 to 100 requests a second by day, and a tenth of that at night. Its visitors make bursts of requests, and
// lose a constant share. Crawlers, crowds and scanners come and go, each at once.
type busySite struct {
	history          placeHistory
	rate, burst      float64
	lostShare, phase float64
	crowd, crawler   episode
	scanner, botnet  episode
}

// An episode adds traffic for some steps.
type episode struct {
	rate  float64
	steps int
}

// next returns an episode's rate in the next step. A new one begins perDay times a day, and takes up to an hour.
func (e *episode) next(r *rand.Rand, perDay, lowest, highest float64) (rate float64, begins bool) {
	e.steps--
	begins = e.steps <= 0 && r.Float64() < perDay/stepsPerDay
	if begins {
		e.rate, e.steps = logUniform(r, lowest, highest), int(logUniform(r, 3, float64(steps)))
	}
	if e.steps <= 0 {
		return 0, false
	}
	return e.rate, begins
}

const stepsPerDay = float64(24 * time.Hour / Step)

func logUniform(r *rand.Rand, from, to float64) float64 { return from * math.Pow(to/from, r.Float64()) }

// arrivals draws the number of random arrivals in a step.
func arrivals(r *rand.Rand, perSecond float64) (n float64) {
	mean := perSecond * Step.Seconds()
	if mean > 30 {
		return max(math.Round(mean+math.Sqrt(mean)*r.NormFloat64()), 0)
	}
	for at := r.ExpFloat64(); at < mean; at += r.ExpFloat64() {
		n++
	}
	return n
}

// step returns the site's counts. Every loss of a visitor is displacing, and every one of a botnet comes from a new network.
func (s *busySite) step(r *rand.Rand, step int) attempts {
	crowd, _ := s.crowd.next(r, 2, s.rate/2, 5*s.rate)
	crawler, _ := s.crawler.next(r, 6, 1, 20)
	scanner, isNew := s.scanner.next(r, 24, 1, 200)
	botnet, _ := s.botnet.next(r, 2, 1, 200)
	rate := s.rate*(0.55+0.45*math.Sin(2*math.Pi*(float64(step)/stepsPerDay+s.phase))) + crowd
	visits := arrivals(r, rate/s.burst)
	requests := max(math.Round(s.burst*(visits+math.Sqrt(visits)*r.NormFloat64()/2)), 0) // visits differ in size
	displacing, first := arrivals(r, requests*s.lostShare/Step.Seconds()), arrivals(r, botnet)
	if isNew {
		first++
	}
	return attempts{nServed: uint32(requests + arrivals(r, crawler)), nLost: uint32(displacing + first + arrivals(r, scanner)),
		nClients: uint32(visits + min(crawler, 1)), nFirstLosses: uint32(first), nDisplacing: uint32(displacing)}
}

// The counts are drawn for each step, because the month has billions of requests. At its end, every site loses all its
// pages, to show that the noise does not blind the rule.
func TestAHundredHealthySitesRaiseNoOutageInAMonth(t *testing.T) {
	testenv.NeedThorough(t, "TestOutagesPageWithinAMinuteAndHealthySitesNever")
	r, sites := rand.New(rand.NewPCG(2027, 109)), make([]busySite, 100)
	for i := range sites {
		sites[i] = busySite{rate: logUniform(r, 1, 100), burst: logUniform(r, 1, 30), lostShare: logUniform(r, 0.005, 0.3), phase: r.Float64() / 4}
		sites[i].history.blame(weightedCause{})
		sites[i].history.Callers = stats.SeveralCallers
	}
	listener, badDays := placeHistory{Place: stats.Place{Listener: "web"}}, map[int]bool{}
	listener.blame(weightedCause{})
	days := testenv.Amount(30, 5)
	for step := range days * int(stepsPerDay) {
		now := time.Unix(1e9, 0).Add(time.Duration(step) * Step)
		advance := func(p *placeHistory, name any) {
			if n := p.advance(now, min(step, keptSteps)); n > 0 {
				t.Logf("step %d, %v: %.1f instead of %.1f for %d steps", step, name, p.Outage.During, p.Outage.Usual, n)
			}
			if p.Outage != nil {
				badDays[step/int(stepsPerDay)] = true
			}
		}
		for i := range sites {
			s := &sites[i]
			s.history.Now = s.step(r, step)
			for which, n := range s.history.Now {
				listener.Now[which] += n
			}
			advance(&s.history, i)
		}
		advance(&listener, "listener")
	}
	if len(badDays) > 0 {
		t.Errorf("%d of %d days had a false outage", len(badDays), days)
	}
	var found []time.Duration
	for i := range sites {
		s, step := &sites[i], 0
		for ; s.history.Outage == nil && step < longestWindow; step++ {
			was := s.step(r, days*int(stepsPerDay)+step)
			s.history.Now = attempts{nLost: was[nLost] + was[nClients], nFirstLosses: was[nFirstLosses] + was[nClients]}
			s.history.advance(time.Time{}, keptSteps)
		}
		if s.history.Outage != nil {
			found = append(found, time.Duration(step)*Step)
		} else {
			t.Logf("no outage is found at a site with %.2f visitors a second by day", s.rate/s.burst)
		}
	}
	slices.Sort(found)
	t.Logf("%d days had a false outage; %d real ones were found, after %v", len(badDays), len(found), found)
	if len(found) < 80 {
		t.Errorf("only %d of 100 outages were found", len(found))
	}
}
