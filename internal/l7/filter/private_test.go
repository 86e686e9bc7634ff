package filter

import (
	"fmt"
	"net/http"
	"testing"

	"golang.org/x/crypto/bcrypt"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

func TestAResponseBehindAGuardIsPrivateForCachesInFront(t *testing.T) {
	t.Parallel()
	const public, private, cdn = "public, max-age=60", "private, max-age=60", "[127.0.0.0/8]"
	const allow, override = "access: { allow: 127.0.0.0/8 }", "headers: { response: { set: { cache-control: public } } }"
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", public)
		w.Header().Set("Surrogate-Control", "max-age=60")
	})
	hash, _ := bcrypt.GenerateFromPassword([]byte("b"), bcrypt.MinCost)
	password := fmt.Sprintf("basic_auth: { users: { a: %q } }", hash)
	for _, c := range []struct{ trusted, route, want string }{
		{"[]", "filters: [" + password + "]", private},
		{"[]", "filters: [" + password + ", cache]", private},
		{"[]", "filters: [forward_auth: { pool: app, path: / }]", private},
		{"[]", "filters: [" + password + ", " + override + "]", "public"},
		{"[]", "filters: [" + override + ", " + password + ", cache]", "public"},
		{"[]", "filters: [{ " + password + ", when: { path: /in } }]", public},
		{"[]", "filters: [" + allow + "]", public},
		{cdn, "filters: [" + allow + "]", private},
		{cdn, "filters: [access: { deny: 10.0.0.0/8 }]", public},
		{cdn, "filters: [{ " + password + ", unless: { client: 127.0.0.0/8 } }]", private},
		{cdn, "match: { client: 127.0.0.0/8 }", private},
		{cdn, "match: { not: { client: 10.0.0.0/8 } }", public},
	} {
		p := proxytest.Start(t, All, fmt.Sprintf("trusted: %s\nroutes: [{ %s, pool: app }]\npools: { app: { backends: [%q] } }",
			c.trusted, c.route, backend))
		for range 2 { // the second one may be a hit
			h := getRaw(t, p, "/", "Authorization: Basic YTpi").Header
			if got := h.Get("Cache-Control"); got != c.want || (h.Get("Surrogate-Control") != "") != (c.want == public) {
				t.Errorf("trusted %s, %s: got %v, want %s", c.trusted, c.route, h, c.want)
			}
		}
	}
}
