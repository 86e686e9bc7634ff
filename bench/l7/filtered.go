package main

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"net/http"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

// The rows of this file compare lbd with one feature for clients to lbd without it. All proxies get
// the same requests, and run only while a row is measured.

const (
	noFilter    = "lbd, no filter"
	stickyLBD   = "lbd, sticky"
	jwtLBD      = "lbd, jwt"
	limitedLBD  = "lbd, rate_limit"
	inFlightLBD = "lbd, in_flight"
)

// filtered returns the row of a feature, which must cost at most a factor.
func filtered(name, proxy, filters, pool string, most float64) row {
	return row{name: "filters: " + name, load: asUser, on: onPlain, path: "/", together: true,
		start: func(b *bench, _ context.Context, p plan) error {
			if err := b.startFiltered(noFilter, p.lbd, "", ""); err != nil {
				return err
			}
			return b.startFiltered(proxy, p.lbd, filters, pool)
		},
		who: []string{noFilter, proxy}, subject: proxy, targets: []target{{total, noFilter, most, 0}}}
}

var filterRows = []row{
	filtered("none, the error of this method", "lbd, the same", "", "", 1.02),
	filtered("sticky session", stickyLBD, "", "sticky: edge, ", 1.05),
	filtered("jwt, known key and token", jwtLBD,
		"filters: [ jwt: { issuer: bench, audience: api, keys: {dir}/jwks.json, claims: { x-user: sub } } ], ", "", 1.05),
	filtered("rate_limit", limitedLBD, "filters: [ rate_limit: { per_second: 1000000 } ], ", "", 1.02),
	filtered("rate_limit, in_flight", inFlightLBD, "filters: [ rate_limit: { in_flight: 1000 } ], ", "", 1.02),
	filtered("five placeholders, two patterns", "lbd, placeholders", withPlaceholders, "", 1.05),
}

// against returns the rows that compare lbd with an older binary, or none. Unused features must cost nothing.
func against(older string) []row {
	if older == "" {
		return nil
	}
	const name = "lbd, older"
	return []row{{name: "against an older build, without features", load: asUser, on: onPlain, path: "/", together: true,
		start: func(b *bench, _ context.Context, p plan) error {
			if err := b.startFiltered(name, older, "", ""); err != nil {
				return err
			}
			return b.startFiltered(noFilter, p.lbd, "", "")
		},
		who: []string{name, noFilter}, subject: noFilter, targets: []target{{total, name, 1.01, 0}}},
		againstWithCache(older), againstOverTLS(older, "a request of 1 KiB", wrk, "/", 1.0),
		againstOverTLS(older, "a handshake", handshakes(classic), "", 1.05)}
}

func againstWithCache(older string) row {
	const before, now = "lbd, older, hits", "lbd, hits"
	return row{name: "against an older build, cache hits", load: wrk, on: onPlain, path: "/cacheable/1KiB", together: true,
		start: func(b *bench, _ context.Context, p plan) error {
			config := toOrigin("filters: [ cache: {} ], ", "")
			if err := b.add(b.startPlainLBD(before, older, config)); err != nil {
				return err
			}
			return b.add(b.startPlainLBD(now, p.lbd, config))
		},
		who: []string{before, now}, subject: now, targets: []target{{total, before, 1.02, 0}}}
}

func againstOverTLS(older, name string, l load, path string, most float64) row {
	const before, now = "lbd, older, TLS", "lbd, TLS"
	return row{name: "against an older build, TLS: " + name, load: l, on: onTLS, path: path, together: true,
		start: func(b *bench, _ context.Context, p plan) error {
			const config = `
workers: { processes: 1, threads: 1 }
log: { access: off }
listeners: { tls: { bind: "127.0.0.1:{https}", protocol: https, tls: { certificates: [{ cert: ecdsa.pem, key: ecdsa.key }] } } }
routes: [ { pool: app } ]
pools: { app: { backends: ["127.0.0.1:{origin}"] } }
`
			if err := b.add(b.startOneLBD(served(before, onTLS), older, config)); err != nil {
				return err
			}
			return b.add(b.startOneLBD(served(now, onTLS), p.lbd, config))
		},
		who: []string{before, now}, subject: now, targets: []target{{total, before, most, 0}}}
}

const withPlaceholders = `match: { path: "~^/[a-z]*$", header: { authorization: "~^(Bearer|Token) " } }, filters: [ headers: { ` +
	`request: { set: { x-real-ip: "{client}", x-url: "{scheme}://{host}{uri}", x-session: "{cookie.edge}" } } } ], `

func (b *bench) startFiltered(name, lbd, filters, pool string) error {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	b.file("jwks.json", fmt.Sprintf(`{"keys":[{"kty":"OKP","crv":"Ed25519","alg":"EdDSA","use":"sig","kid":"1","x":%q}]}`,
		base64.RawURLEncoding.EncodeToString(key.Public().(ed25519.PublicKey))))
	return b.add(b.startPlainLBD(name, lbd, toOrigin(filters, pool)))
}

// asUser is wrk with a token and with the cookie that the proxy sets.
func asUser(ctx context.Context, _ *bench, url string, length time.Duration) (int, error) {
	token := jwt.NewWithClaims(jwt.SigningMethodEdDSA,
		jwt.MapClaims{"iss": "bench", "aud": "api", "sub": "alice", "exp": time.Now().Add(time.Hour).Unix()})
	token.Header["kid"] = "1"
	signed, err := token.SignedString(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	if err != nil {
		return 0, err
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, err
	}
	r.Header.Set("Authorization", "Bearer "+signed)
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		return 0, err
	}
	answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("%s: status %d", url, answer.StatusCode)
	}
	cookie := "edge=0123456789abcdef" // where the proxy sets none
	for _, c := range answer.Cookies() {
		cookie = c.Name + "=" + c.Value
	}
	return wrkOn(ctx, 64, url, length, "-H", "Authorization: Bearer "+signed, "-H", "Cookie: "+cookie)
}
