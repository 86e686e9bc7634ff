package filter

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"testing"

	"github.com/golang-jwt/jwt/v5"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

// renamed signs as EdDSA does, under the name of RFC 9864.
type renamed struct{ jwt.SigningMethod }

func (renamed) Alg() string { return "Ed25519" }

func TestJWTAcceptsTheTokensOfCommonIssuers(t *testing.T) {
	_, private, _ := ed25519.GenerateKey(rand.Reader)
	key := signer{"ed", renamed{jwt.SigningMethodEdDSA}, private}
	public := key.public()
	public.Algorithm = "Ed25519"
	id := origin(t, func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(map[string][]webKey{"keys": {public}})
	})
	p := proxytest.Start(t, All, fmt.Sprintf(`
routes:
  - match: { path: /google }
    filters: [ jwt: { issuer: "https://accounts.google.com", audience: api, keys: "http://id.example/", pool: id } ]
    respond: { body: ok }
  - match: { path: /cognito }
    filters: [ jwt: { issuer: "https://id.example", audience: api, audience_claim: client_id, keys: "http://id.example/", pool: id } ]
    respond: { body: ok }
  - filters: [ jwt: { issuer: "https://id.example", audience: api, keys: "http://id.example/", pool: id } ]
    respond: { body: ok }
pools: { id: { backends: [%q] } }
`, id))
	for _, c := range []struct {
		path   string
		claims jwt.MapClaims
		passes bool
	}{
		{"/", nil, true},
		{"/", jwt.MapClaims{"iss": "id.example"}, false},
		{"/", jwt.MapClaims{"iss": nil}, false},
		{"/", jwt.MapClaims{"aud": nil, "client_id": "api"}, false},
		{"/google", jwt.MapClaims{"iss": "https://accounts.google.com"}, true},
		{"/google", jwt.MapClaims{"iss": "accounts.google.com"}, true},
		{"/google", nil, false},
		{"/cognito", jwt.MapClaims{"aud": nil, "client_id": "api"}, true},
		{"/cognito", jwt.MapClaims{"client_id": "other"}, false},
		{"/cognito", jwt.MapClaims{"client_id": 7}, false},
		{"/cognito", nil, false},
	} {
		if got := ask(t, p, c.path, key.sign(c.claims)); (got == "ok") != c.passes {
			t.Errorf("%s with %v: got %s", c.path, c.claims, got)
		}
	}
}
