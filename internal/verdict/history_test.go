package verdict

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

const manySites = 2000

// ofSite gives a flow the route, the host and the pool of one of many sites.
func (f flow) ofSite(i int) flow {
	if f.kind == "" {
		f.cause.Route, f.cause.Pool = fmt.Sprint("site", i), fmt.Sprint("p", i)
	}
	return f.forHost(fmt.Sprintf("site%d.example", i))
}

// atEachSite returns these flows for all sites but the last, whose number is manySites.
func atEachSite(flows ...flow) (all []flow) {
	for i := range manySites {
		for _, f := range flows {
			all = append(all, f.ofSite(i))
		}
	}
	return all
}

// The last site gets its first request after all others, and they all have scanners and a few errors.
func TestAFaultOfTheLastOfManySitesIsFound(t *testing.T) {
	others := atEachSite(served("", 0.3), handshakes(0.1, ""), answered("", 0.05, 404).from(visitors, 5000), answered("", 0.002, 500))
	site := func(f flow) flow { return f.ofSite(manySites) }
	tenant := func(f flow) flow { return f.ofSite(0).forHost("tenant.example") }
	for name, c := range map[string]struct {
		before, after []flow
		want          string
		pages         bool
	}{
		"it hangs": {[]flow{site(served("", 4))}, []flow{site(abandoned(4, 10))}, `^route site2000 .*no response from pool p2000`, true},
		"it fails its only client": {[]flow{site(served("", 4)).from(0, 1)}, []flow{site(answered("", 4, 404)).from(0, 1)},
			`^route site2000 has had an outage`, true},
		"its certificate expires": {[]flow{site(handshakes(3, ""))}, []flow{site(handshakes(3, "certificate_expired"))},
			`^host site2000.example .*certificate_expired`, true},
		"it shares a route": {[]flow{served("", 40).ofSite(0), tenant(served("", 3))},
			[]flow{served("", 40).ofSite(0), tenant(answered("", 3, 404))}, `^host tenant.example has had an outage`, true},
		"a tenth of its requests fail": {[]flow{site(served("", 10))}, []flow{site(served("", 9)), site(answered("", 1, 500))},
			`^route site2000 has errors: \d+ of \d\d\d? requests`, false},
		"a deploy misses one backend": {[]flow{site(served("", 4))},
			[]flow{site(served("", 2)).at("a:80"), site(answered("", 2, 404)).at("b:80")},
			`^backend p2000/b:80 rejects the requests that the rest`, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := simulate(t, 1, 1)
			s.run(Step, others...)
			s.run(time.Minute, slices.Concat(others, c.before)...)
			s.run(time.Minute, slices.Concat(others, c.after)...)
			got, _ := s.status()
			if c.pages {
				got = s.pages()
			}
			if !slices.ContainsFunc(got, regexp.MustCompile(c.want).MatchString) || c.pages && len(got) != 1 {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestManyHarmlessProblemsHideNoneThatPages(t *testing.T) {
	var all []api.Problem
	for i := range 2 * maxOfAKind {
		all = append(all, api.Problem{Subject: routeSubject(fmt.Sprint("site", i)), Kind: kindErrors})
	}
	broken := all[len(all)-1].Subject
	got := Fold(append(all, api.Problem{Subject: broken, Kind: KindOutage, Pages: true, PartOf: []api.Subject{broken}}))
	p := got[len(got)-1]
	if len(got) != maxOfAKind || p.Subject != broken || !p.Pages || !strings.HasSuffix(p.Text, "20 more have this problem") {
		t.Errorf("the last of %d problems is %+v", len(got), p)
	}
}

// BenchmarkJudge judges the reports of two nodes with many sites.
func BenchmarkJudge(b *testing.B) {
	for name, after := range map[string]flow{
		"healthy": served("", 2), "all fail": answered("", 2, 500), "all reject": answered("", 2, 404),
	} {
		b.Run(name, func(b *testing.B) {
			s := simulate(b, 1, 1)
			s.run(time.Minute, atEachSite(served("", 2))...)
			s.run(time.Minute, atEachSite(after)...)
			r := s.reports()[0]
			for b.Loop() {
				problems, _ := Judge(r, r)
				Fold(problems)
			}
		})
	}
}
