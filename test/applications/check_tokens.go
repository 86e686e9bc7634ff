package main

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

const twoPools = `
pools: { app: { backends: ["{origin}"] }, helper: { backends: ["{helper}"] } }`

func nameOf(user int) string { return fmt.Sprint("user-", user) }

var tokens = check{
	name: "keys of a JWT issuer",
	rows: []string{"requests or their identities in 5 reloads", "users of a new key after a minute",
		"requests in a reload while the issuer is down"},
	config: `
  - filters: [jwt: { issuer: "https://id.example", audience: api, keys: "http://{helper}/keys", pool: helper, claims: { x-user: sub } }]
    pool: app` + twoPools,
	run: runTokens,
}

func runTokens(t *setup) ([]result, error) {
	oldKey, withOld, err1 := t.issue("old")
	newKey, withNew, err2 := t.issue("new")
	var published atomic.Pointer[[]string]
	published.Store(&[]string{oldKey})
	issuer := t.serve(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"keys": [%s]}`, strings.Join(*published.Load(), ","))
	})
	if err := errors.Join(err1, err2, t.start(1, addressOf(t.backend("X-User")), addressOf(issuer))); err != nil {
		return nil, err
	}
	reloads, err1 := during(t.fiveReloads, withOld)
	published.Store(&[]string{oldKey, newKey})
	round(visitors, withNew) // these may fail, because lbd fetches keys at most once a minute
	time.Sleep(time.Minute)
	later := round(visitors, withNew)
	outage, err2 := during(func() error { issuer.Close(); return t.reload() }, withOld)
	return []result{reloads, later, outage}, errors.Join(err1, err2)
}

// issue returns a new public key (RFC 7517), and a request with a user's token of that key.
func (t *setup) issue(id string) (public string, request func(user int) error, err error) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return "", nil, err
	}
	var signed [visitors]string
	for user := range signed {
		token := jwt.NewWithClaims(jwt.SigningMethodRS256,
			jwt.MapClaims{"iss": "https://id.example", "aud": "api", "sub": nameOf(user), "exp": time.Now().Add(time.Hour).Unix()})
		token.Header["kid"] = id
		signed[user], err = token.SignedString(key)
		if err != nil {
			return "", nil, err
		}
	}
	public = fmt.Sprintf(`{"kty": "RSA", "alg": "RS256", "kid": %q, "e": "AQAB", "n": %q}`,
		id, base64.RawURLEncoding.EncodeToString(key.N.Bytes()))
	return public, func(user int) error {
		return t.get(http.Header{"Authorization": {"Bearer " + signed[user]}}).is(200, nameOf(user))
	}, nil
}
