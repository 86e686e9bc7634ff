package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"sync"

	"github.com/golang-jwt/jwt/v5"
)

// An issuer signs tokens with one algorithm, and keeps them, because RSA takes a millisecond for each.
type issuer struct {
	method jwt.SigningMethod
	key    crypto.Signer
	mu     sync.Mutex
	issued []string
}

var rs256, es256 = &issuer{method: jwt.SigningMethodRS256}, &issuer{method: jwt.SigningMethodES256}

// tokens are those of a number of users, who take turns. With 0 users, each request has a new token.
type tokens struct {
	*issuer
	users int
}

// prepare signs the tokens of all requests up to number n, so that a round need not wait for them.
func (t *tokens) prepare(n int) {
	if t.users > 0 {
		n = min(n, t.users-1)
	}
	t.get(n)
}

// get returns the token of request number n. It signs those of all earlier requests too.
func (t *tokens) get(n int) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.users > 0 {
		n %= t.users
	}
	for i := len(t.issued); i <= n; i++ {
		token := jwt.NewWithClaims(t.method, jwt.MapClaims{"iss": "https://id.example", "aud": "api", "sub": fmt.Sprint("user-", i),
			"exp": 4e9, "iat": 1.7e9, "jti": rand.Text(), "scope": "openid profile email", "email": fmt.Sprintf("user-%d@shop.example", i),
			"realm_access": map[string]any{"roles": []string{"customer", "offline_access"}}})
		token.Header["kid"] = t.method.Alg()
		signed, _ := token.SignedString(t.key) // fails only if the key does not suit the method, and the proxy then rejects the request
		t.issued = append(t.issued, signed)
	}
	return t.issued[n]
}

// writeKeys creates the issuers' keys, and writes them as jwks.json for lbd, and as ALGORITHM.pem for HAProxy.
func writeKeys(s *site) error {
	rsaKey, rsaErr := rsa.GenerateKey(rand.Reader, 2048)
	ecKey, ecErr := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err := errors.Join(rsaErr, ecErr); err != nil {
		return err
	}
	rs256.key, es256.key = rsaKey, ecKey
	for _, i := range []*issuer{rs256, es256} {
		der, err := x509.MarshalPKIXPublicKey(i.key.Public())
		if err == nil {
			err = s.write(i.method.Alg()+".pem", string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})))
		}
		if err != nil {
			return err
		}
	}
	point, err := ecKey.PublicKey.Bytes()
	if err != nil {
		return err
	}
	encode := base64.RawURLEncoding.EncodeToString
	return s.write("jwks.json", fmt.Sprintf(`{"keys":[{"kty":"RSA","kid":"RS256","e":"AQAB","n":%q},{"kty":"EC","kid":"ES256","crv":"P-256","x":%q,"y":%q}]}`,
		encode(rsaKey.N.Bytes()), encode(point[1:33]), encode(point[33:])))
}
