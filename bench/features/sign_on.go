package main

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha1"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const lbdPools = `
pools: { app: { backends: ["{origin}"] }, helper: { backends: ["{helper}"] } }`

var gateway = experiment{
	name: "sign-on by oauth2-proxy",
	rows: []string{"requests or their identities in 5 reloads"},
	configs: map[string]string{
		"lbd": `
  - { filters: [forward_auth: { pool: helper, path: /, copy: [x-auth-request-user] }], pool: app }` + lbdPools,
		"traefik": `{ forwardAuth: { address: "http://{helper}/", authResponseHeaders: [x-auth-request-user] } }`,
		"envoy": `http_filters: [{ name: auth, typed_config: {
          "@type": type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz,
          http_service: { server_uri: { uri: "http://{helper}", cluster: helper, timeout: 10s },
            authorization_response: { allowed_upstream_headers: { patterns: [{ exact: x-auth-request-user }] } } } } }, ` + envoyRouter + "]",
	},
	run: runGateway,
}

func nameOf(user int) string { return fmt.Sprint("user-", user) }

func runGateway(t *trial) ([]result, error) {
	at, password, encode := rig.FreeAddr(), rand.Text(), base64.StdEncoding.EncodeToString
	hash, accounts := sha1.Sum([]byte(password)), ""
	for user := range users {
		accounts += nameOf(user) + ":{SHA}" + encode(hash[:]) + "\n"
	}
	if err := os.WriteFile(filepath.Join(t.dir, "users"), []byte(accounts), 0o600); err != nil {
		return nil, err
	}
	_, err := t.daemon("oauth2-proxy", at, "--http-address="+at, "--htpasswd-file=users", "--upstream=static://200", "--set-xauthrequest",
		"--provider=github", "--client-id=unused", "--client-secret=unused", "--cookie-secret="+(rand.Text() + rand.Text())[:32])
	if err := errors.Join(err, t.start(1, addressOf(t.backend("X-Auth-Request-User")), at)); err != nil {
		return nil, err
	}
	r, err := during(t.fiveReloads, func(user int) error {
		return t.get(http.Header{"Authorization": {"Basic " + encode([]byte(nameOf(user)+":"+password))}}).is(200, nameOf(user))
	})
	return []result{r}, err
}

var tokens = experiment{
	name: "sign-on by JWT",
	rows: []string{"requests or their identities in 5 reloads", "users of a new key, seconds after the last fetch", "the same a minute later", "requests in a reload while the issuer is down"},
	configs: map[string]string{
		"lbd": `
  - filters: [jwt: { issuer: "https://id.example", audience: api, keys: "http://{helper}/keys", pool: helper, claims: { x-user: sub } }]
    pool: app` + lbdPools,
		"envoy": `http_filters: [{ name: jwt, typed_config: {
          "@type": type.googleapis.com/envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication,
          providers: { id: { issuer: "https://id.example", audiences: [api], claim_to_headers: [{ header_name: x-user, claim_name: sub }],
            remote_jwks: { http_uri: { uri: "http://{helper}/keys", cluster: helper, timeout: 10s }, async_fetch: {} } } },
          rules: [{ match: { prefix: / }, requires: { provider_name: id } }] } }, ` + envoyRouter + "]",
	},
	run: runTokens,
}

func runTokens(t *trial) ([]result, error) {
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
	rotation := round(users, withNew)
	time.Sleep(time.Minute)
	later := round(users, withNew)
	outage, err2 := during(func() error { issuer.Close(); return t.reload() }, withOld)
	return []result{reloads, rotation, later, outage}, errors.Join(err1, err2)
}

// issue returns a new public key (RFC 7517), and a request with a user's token of that key.
func (t *trial) issue(id string) (public string, request func(user int) error, err error) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return "", nil, err
	}
	var signed [users]string
	for user := range signed {
		token := jwt.NewWithClaims(jwt.SigningMethodRS256, jwt.MapClaims{"iss": "https://id.example", "aud": "api", "sub": nameOf(user), "exp": time.Now().Add(time.Hour).Unix()})
		token.Header["kid"] = id
		if signed[user], err = token.SignedString(key); err != nil {
			return "", nil, err
		}
	}
	public = fmt.Sprintf(`{"kty": "RSA", "alg": "RS256", "kid": %q, "e": "AQAB", "n": %q}`, id, base64.RawURLEncoding.EncodeToString(key.N.Bytes()))
	return public, func(user int) error {
		return t.get(http.Header{"Authorization": {"Bearer " + signed[user]}}).is(200, nameOf(user))
	}, nil
}
