package proxy

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/l7"
)

func echoRequestURI(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.RequestURI) }

// pathGuards returns filters that apply the same check in different phases.
func pathGuards(permits func(path string) bool) map[string]l7.Filter {
	check := func(r *l7.Request) error {
		if !permits(r.Path()) {
			return &l7.Error{Status: 403}
		}
		return nil
	}
	request := func(s *l7.Session) (*l7.Response, error) { return nil, check(s.Request) }
	return map[string]l7.Filter{
		"Request":  {Request: request},
		"Blocking": {Request: request, Blocking: true},
		"Pick":     {Pick: func(s *l7.Session) (*l7.Backend, error) { return nil, check(s.Request) }},
		"Upstream": {Upstream: func(_ *l7.Session, r *l7.Request) error { return check(r) }},
		"Response": {Response: func(s *l7.Session, _ *l7.Response) error { return check(s.Request) }},
	}
}

func TestDotSegmentsPassNoListOfPathsInAFilter(t *testing.T) {
	t.Parallel()
	backend := startBackend(t, echoRequestURI)
	targets := map[string][]string{ // by the status, or by the target that the backend gets
		"403":                  {"/admin/a", "/public/../admin/a", "/public/%2e%2E/admin/a", "/./admin/a", "//admin/a", "/%61dmin/a", "/public//../admin/a"},
		"400":                  {"/public/..%2fadmin/a", "/public/..;/admin/a", `/public/..\admin/a`, "/public/%2e%2e%5cadmin/a", `/\public/admin/a`},
		"/public/a?b=/../":     {"/public/a?b=/../", "/admin/../public/a?b=/../", "/admin/.%2e/public/a?b=/../", "//public/a?b=/../"},
		"/public/a%2fb//%63;d": {"/public/a%2fb//%63;d"},
	}
	for list, permits := range map[string]func(string) bool{
		"permitted": func(path string) bool { return strings.HasPrefix(path, "/public/") },
		"denied":    func(path string) bool { return !strings.HasPrefix(path, "/admin/") },
	} {
		for phase, guard := range pathGuards(permits) {
			t.Run(list+"/"+phase, func(t *testing.T) {
				l := startLab(t, withF(guard), routed("filters: [f]", backend))
				l.wantOutcomes(targets)
				l.configure(listening("filters: [f]", pool(backend)))
				l.wantOutcomes(targets)
			})
		}
	}
}

// wantOutcomes requests each target, and expects its key as the status or the body.
func (l *lab) wantOutcomes(targets map[string][]string) {
	l.t.Helper()
	for want, all := range targets {
		for _, target := range all {
			if got := l.dial().get(target); got.body != want && !strings.Contains(got.status, want) {
				l.t.Errorf("%s: got %s %q, want %s", target, got.status, got.body, want)
			}
		}
	}
}

func TestAConditionShowsAFilterEverySpellingOfADeniedPath(t *testing.T) {
	t.Parallel()
	deny := pathGuards(func(string) bool { return false })["Request"]
	deny.AddsNoRights = true
	l := startLab(t, withF(deny), routed("filters: [{ f: {}, when: { path: /admin } }]", startBackend(t, echoRequestURI)))
	l.wantOutcomes(map[string][]string{"403": {"/admin;x/a", "/admin%2Fa", "/;x/admin", `/admin\a`}, "200": {"/a%2Fb"}})
}

func TestAFilterSeesTheHostAndClientThatSelectedTheRoute(t *testing.T) {
	t.Parallel()
	f := l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) {
		return &l7.Response{Body: fmt.Appendln(nil, s.Host(), s.Hostname(), s.Client(), s.Request.Path(), s.Request.Query())}, nil
	}}
	l := startLab(t, withF(f), routed("match: { host: a.example, client: 127.0.0.1/32 }, filters: [f]", closedPort(t)))
	for _, head := range []string{
		"GET /a?%62 HTTP/1.1\r\nHost: A.Example.:080",
		"GET http://a.example/x/../a?%62 HTTP/1.1\r\nHost: a.example",
		"GET /a?%62 HTTP/1.1\r\nHost: a.example\r\nX-Forwarded-For: 10.0.0.1\r\nX-Forwarded-Host: b.example",
	} {
		l.dial().send(head+"\r\n\r\n").response().want(t, "200", "a.example a.example 127.0.0.1 /a %62\n")
	}
}
