package filter

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

// received lists the fields and trailers that a backend got, without the fields that
// every request has.
func received(r *http.Request) string {
	r.Body.Read(make([]byte, 1)) // trailers follow the body
	var names []string
	for _, h := range []http.Header{r.Header, r.Trailer} {
		for name, values := range h {
			if len(values) > 0 && !strings.HasPrefix(name, "X-Forwarded-") &&
				!slices.Contains([]string{"User-Agent", "Accept-Encoding", "Authorization", "Trailer", "Connection"}, name) {
				names = append(names, name+"="+strings.Join(values, "|"))
			}
		}
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func TestOnlyBasicAuthSetsTheUserHeader(t *testing.T) {
	got := make(chan string, 1)
	report := func(_ http.ResponseWriter, r *http.Request) { got <- received(r) }
	protected, other := origin(t, report), origin(t, report)
	for _, version := range []bool{false, true} {
		p := proxytest.Start(t, All, fmt.Sprintf(`
proxy_headers: { underscores: true }
routes:
  - { match: { path: /staff }, filters: [ basic_auth: { users: { alice: %q }, header: X-User } ], pool: app }
  - { match: { path: /same-pool }, pool: app }
  - { match: { path: /same-address }, pool: again }
  - { match: { path: /mirrored }, filters: [ mirror: { pool: again, share: 0%% } ], pool: other }
  - { match: { path: /other }, pool: other }
pools: { app: { backends: [%q] }, again: { backends: [%q] }, other: { backends: [%q] } }
`, hashed(t, "secret"), protected, protected, other))
		client := transportFor(version)
		for path, want := range map[string]string{
			"/staff":        "X-Mine=1 X-User=alice",
			"/same-pool":    "X-Mine=1",
			"/same-address": "X-Mine=1",
			"/mirrored":     "X-Mine=1",
			"/other":        "X-Mine=1",
		} {
			for _, forged := range []string{"X-User", "x_user", "X.User", "x!uSER", "trailer"} {
				req, _ := http.NewRequest("POST", p.URL+path, strings.NewReader("body"))
				req.ContentLength = -1
				req.Header = http.Header{"Authorization": {basic("alice", "secret")}, "X-Mine": {"1"}}
				req.Header[forged] = []string{"root"}
				if forged == "trailer" {
					delete(req.Header, forged)
					req.Trailer = http.Header{"X-User": {"root"}}
				}
				res, err := client.RoundTrip(req)
				if err != nil {
					t.Fatal(err)
				}
				res.Body.Close()
				if fields := <-got; fields != want {
					t.Errorf("http2 %v, %s with %s: the backend got %s, want %s", version, path, forged, fields, want)
				}
			}
		}
		client.CloseIdleConnections()
	}
}

// The proxy removes the X-Forwarded-User of clients, but not the one that a filter sets.
func TestBasicAuthSetsXForwardedUser(t *testing.T) {
	got := make(chan []string, 1)
	app := origin(t, func(_ http.ResponseWriter, r *http.Request) { got <- r.Header.Values("X-Forwarded-User") })
	p := proxytest.Start(t, All,
		through(fmt.Sprintf("basic_auth: { users: { alice: %q }, header: X-Forwarded-User }", hashed(t, "secret")), app))
	get(t, p.URL, "Authorization", basic("alice", "secret"), "X-Forwarded-User", "root")
	if users := <-got; !slices.Equal(users, []string{"alice"}) {
		t.Errorf("the backend got %q", users)
	}
}
