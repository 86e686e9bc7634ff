package filter

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"hash/maphash"
	"io"
	"math/big"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// signer is a key of an issuer.
type signer struct {
	id     string
	method jwt.SigningMethod
	key    crypto.Signer
}

var rsaKey = sync.OnceValue(func() *rsa.PrivateKey {
	key, err := rsa.GenerateKey(rand.Reader, minRSA)
	if err != nil {
		panic(err)
	}
	return key
})

func ecdsaSigner(id string, method jwt.SigningMethod, curve elliptic.Curve) signer {
	key, err := ecdsa.GenerateKey(curve, rand.Reader)
	if err != nil {
		panic(err)
	}
	return signer{id, method, key}
}

// public returns the public key as an issuer publishes it.
func (k signer) public() webKey {
	encode := base64.RawURLEncoding.EncodeToString
	switch p := k.key.Public().(type) {
	case *rsa.PublicKey:
		return webKey{Type: "RSA", ID: k.id, Use: "sig", N: encode(p.N.Bytes()), E: encode(big.NewInt(int64(p.E)).Bytes())}
	case *ecdsa.PublicKey:
		point, err := p.Bytes()
		if err != nil {
			panic(err)
		}
		size := len(point) / 2
		return webKey{Type: "EC", ID: k.id, Curve: p.Params().Name, X: encode(point[1 : 1+size]), Y: encode(point[1+size:])}
	case ed25519.PublicKey:
		return webKey{Type: "OKP", ID: k.id, Curve: "Ed25519", X: encode(p)}
	}
	panic("no public key")
}

func publish(keys ...signer) []byte {
	document := map[string][]webKey{}
	for _, k := range keys {
		document["keys"] = append(document["keys"], k.public())
	}
	text, err := json.Marshal(document)
	if err != nil {
		panic(err)
	}
	return text
}

// sign returns the Authorization field with a valid token, except for the changes. A nil
// removes a claim, and kid and crit are fields of the token's header.
func (k signer) sign(changes jwt.MapClaims) string {
	token := jwt.NewWithClaims(k.method, jwt.MapClaims{"iss": "https://id.example", "aud": []string{"other", "api"}, "sub": "alice",
		"exp": time.Now().Add(time.Hour).Unix()})
	if k.id != "" {
		token.Header["kid"] = k.id
	}
	for name, value := range changes {
		claims := token.Claims.(jwt.MapClaims)
		switch {
		case name == "kid" || name == "crit":
			token.Header[name] = value
		case value == nil:
			delete(claims, name)
		default:
			claims[name] = value
		}
	}
	text, err := token.SignedString(k.key)
	if err != nil {
		panic(err)
	}
	return "Bearer " + text
}

// keyServer serves the keys of an issuer.
type keyServer struct {
	status   atomic.Int64 // 0: 200
	keys     atomic.Value // []byte
	requests atomic.Int64
	hold     chan struct{} // unless it is nil, responses wait until it is closed
	skipped  atomic.Int64  // by which the clock of the filter is ahead
}

// start runs a proxy whose backend returns the fields x-user and x-groups, behind the filter.
func (k *keyServer) start(t *testing.T, more string) *proxytest.Proxy {
	app := origin(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Header.Values("X-User"), r.Header.Values("X-Groups"))
	})
	id := origin(t, func(w http.ResponseWriter, r *http.Request) {
		k.requests.Add(1)
		if r.Host != "id.example" || r.URL.String() != "/jwks.json?v=1" || r.Header.Get("Authorization") != "" {
			t.Errorf("the key server got %s%s with Authorization: %q", r.Host, r.URL, r.Header.Get("Authorization"))
		}
		if !strings.Contains(r.Header.Get("Accept"), "application/jwk-set+json") || r.UserAgent() == "" {
			t.Errorf("Kubernetes or a firewall would reject the header %v", r.Header)
		}
		if k.hold != nil {
			<-k.hold
		}
		if status := k.status.Load(); status != 0 {
			w.WriteHeader(int(status))
		}
		w.Write(k.keys.Load().([]byte))
	})
	filters := withFilter("jwt", func(n config.Node) (l7.Filter, error) {
		v, err := newTokenVerifier(n)
		if err != nil {
			return l7.Filter{}, err
		}
		start := time.Now()
		v.keys.now = func() time.Time { return start.Add(time.Duration(k.skipped.Load())) }
		return stock.Borrowing(v.filter()), nil
	})
	return proxytest.Start(t, filters, fmt.Sprintf(`
routes:
  - { match: { path: /open }, pool: app }
  - match: { path: / }
    filters: [ jwt: { issuer: "https://id.example", audience: api, keys: "http://id.example/jwks.json?v=1", pool: id, claims: { X-User: sub, x-groups: groups }%s } ]
    pool: app
pools: { app: { backends: [%q] }, id: { backends: [%q] } }
`, more, app, id))
}

func (k *keyServer) skip(d time.Duration) { k.skipped.Add(int64(d)) }

// ask sends a request with forged fields, and returns status and body.
func ask(t testing.TB, p *proxytest.Proxy, path, authorization string) string {
	t.Helper()
	res := get(t, p.URL+path, "Authorization", authorization, "X-User", "root", "x_user", "root", "X-Groups", "admins")
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Error(err)
	}
	if res.StatusCode != 200 {
		return fmt.Sprint(res.StatusCode, " ", res.Header.Get("WWW-Authenticate"), res.Header.Get("Retry-After"))
	}
	return string(body)
}

func TestJWTPassesTheClaimsOfTokens(t *testing.T) {
	_, edKey, _ := ed25519.GenerateKey(rand.Reader)
	keys := []signer{
		{"rsa", jwt.SigningMethodRS256, rsaKey()}, {"rsa", jwt.SigningMethodPS384, rsaKey()}, {"ed", jwt.SigningMethodEdDSA, edKey},
		ecdsaSigner("p256", jwt.SigningMethodES256, elliptic.P256()), ecdsaSigner("p384", jwt.SigningMethodES384, elliptic.P384()),
		ecdsaSigner("p521", jwt.SigningMethodES512, elliptic.P521()),
	}
	k := &keyServer{}
	k.keys.Store(publish(keys...))
	p := k.start(t, "")
	for _, key := range keys {
		for range 2 { // verified, then from the cache
			if got := ask(t, p, "/", key.sign(jwt.MapClaims{"groups": []any{"staff", 7}})); got != "[alice] [staff,7]" {
				t.Errorf("%s %s: got %s", key.id, key.method.Alg(), got)
			}
		}
		if got := ask(t, p, "/", strings.Replace(key.sign(jwt.MapClaims{"sub": nil}), "Bearer", "bEARER", 1)); got != "[] []" {
			t.Errorf("%s, without claims: got %s", key.id, got)
		}
	}
	if got := ask(t, p, "/open", ""); got != "[] []" {
		t.Errorf("the backend got forged fields through another route: %s", got)
	}
	if n := k.requests.Load(); n != 1 {
		t.Errorf("the keys were fetched %d times", n)
	}
}

func TestJWTRejectsInvalidTokens(t *testing.T) {
	good, other := signer{"rsa", jwt.SigningMethodRS256, rsaKey()}, ecdsaSigner("ec", jwt.SigningMethodES256, elliptic.P256())
	k := &keyServer{}
	k.keys.Store(publish(good, other))
	p := k.start(t, "")
	public, err := x509.MarshalPKIXPublicKey(good.key.Public())
	if err != nil {
		t.Fatal(err)
	}
	forge := func(method jwt.SigningMethod, secret any) string {
		parsed, _, err := jwt.NewParser().ParseUnverified(strings.TrimPrefix(good.sign(nil), "Bearer "), jwt.MapClaims{})
		if err != nil {
			t.Fatal(err)
		}
		parsed.Method, parsed.Header["alg"] = method, method.Alg()
		text, err := parsed.SignedString(secret)
		if err != nil {
			t.Fatal(err)
		}
		return "Bearer " + text
	}
	parts := strings.Split(good.sign(nil), ".")
	root := strings.Split(good.sign(jwt.MapClaims{"sub": "root"}), ".")[1]
	now := time.Now().Unix()
	const invalid = `401 Bearer realm="api", error="invalid_token"`
	for _, c := range []struct{ name, authorization, want string }{
		{"valid", good.sign(nil), "[alice] []"},
		{"no credentials", "", `401 Bearer realm="api"`},
		{"a password", basic("alice", "secret"), `401 Bearer realm="api"`},
		{"an empty token", "Bearer ", `400 Bearer realm="api", error="invalid_request"`},
		{"two tokens", good.sign(nil) + " x", `400 Bearer realm="api", error="invalid_request"`},
		{"two tokens with a tab", "Bearer a\tb", `400 Bearer realm="api", error="invalid_request"`},
		{"two tokens with a comma", "Bearer a,b", `400 Bearer realm="api", error="invalid_request"`},
		{"no JWT", "Bearer abc", invalid},
		{"nearly as long as limits.head", good.sign(jwt.MapClaims{"x": strings.Repeat("x", 46<<10)}), "[alice] []"},
		{"another issuer", good.sign(jwt.MapClaims{"iss": "https://id.example/"}), invalid},
		{"no issuer", good.sign(jwt.MapClaims{"iss": nil}), invalid},
		{"another audience", good.sign(jwt.MapClaims{"aud": "apis"}), invalid},
		{"no audience", good.sign(jwt.MapClaims{"aud": nil}), invalid},
		{"expired within the leeway", good.sign(jwt.MapClaims{"exp": now - 10}), "[alice] []"},
		{"expired", good.sign(jwt.MapClaims{"exp": now - 40}), invalid},
		{"without expiry", good.sign(jwt.MapClaims{"exp": nil}), invalid},
		{"valid soon, within the leeway", good.sign(jwt.MapClaims{"nbf": now + 10}), "[alice] []"},
		{"valid later", good.sign(jwt.MapClaims{"nbf": now + 60}), invalid},
		{"unknown extensions", good.sign(jwt.MapClaims{"crit": []string{"b64"}}), invalid},
		{"claims of another token", parts[0] + "." + root + "." + parts[2], invalid},
		{"no signature", forge(jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType), invalid},
		{"HMAC with the public key", forge(jwt.SigningMethodHS256, public), invalid},
		{"the ID of another key", other.sign(jwt.MapClaims{"kid": "rsa"}), invalid},
		{"a control character for the backend", good.sign(jwt.MapClaims{"sub": "alice\r\nx-groups: admins"}),
			"[alice%0D%0Ax-groups: admins] []"},
		{"an element with a comma", good.sign(jwt.MapClaims{"groups": []string{"staff,admins"}}), "[alice] [staff%2Cadmins]"},
		{"an object", good.sign(jwt.MapClaims{"groups": map[string]string{"a": "b"}}), `[alice] [{"a":"b"}]`},
	} {
		for range 2 {
			if got := ask(t, p, "/", c.authorization); got != c.want {
				t.Errorf("%s: got %s, want %s", c.name, got, c.want)
			}
		}
	}
	token := good.sign(jwt.MapClaims{"exp": now + 60})
	for skip, want := range map[time.Duration]string{0: "[alice] []", 2 * time.Minute: invalid} {
		k.skipped.Store(int64(skip))
		if ask(t, p, "/", token) != want {
			t.Errorf("a cached token after %v: want %s", skip, want)
		}
	}
}

func TestJWTFetchesUnknownKeysWithinSecondsButNotForEachToken(t *testing.T) {
	before, after := ecdsaSigner("1", jwt.SigningMethodES256, elliptic.P256()), ecdsaSigner("2", jwt.SigningMethodES256, elliptic.P256())
	k := &keyServer{}
	k.keys.Store(publish(before))
	p := k.start(t, "")
	expect := func(step string, key signer, want string, requests int64) {
		t.Helper()
		if got := ask(t, p, "/", key.sign(nil)); got != want || k.requests.Load() != requests {
			t.Errorf("%s: got %s after %d requests for keys, want %s after %d", step, got, k.requests.Load(), want, requests)
		}
	}
	const alice, invalid = "[alice] []", `401 Bearer realm="api", error="invalid_token"`
	old := before.sign(nil)
	ask(t, p, "/", old)
	k.keys.Store(publish(after))
	for i := range 100 {
		flood := ecdsaSigner(fmt.Sprint("flood", i), jwt.SigningMethodES256, elliptic.P256())
		expect("a flood", flood, invalid, 1)
	}
	expect("the first key", before, alice, 1)
	expect("the next key at once", after, invalid, 1)
	k.skip(3 * time.Second)
	expect("the next key", after, alice, 2)
	expect("the replaced key", before, invalid, 2)
	if got := ask(t, p, "/", old); got != invalid {
		t.Errorf("a cached token of the replaced key: got %s", got)
	}
}

func TestJWTKeepsTheKeysWhileTheirServerFails(t *testing.T) {
	key, next := ecdsaSigner("1", jwt.SigningMethodES256, elliptic.P256()), ecdsaSigner("2", jwt.SigningMethodES256, elliptic.P256())
	k := &keyServer{}
	k.keys.Store(publish(key))
	p := k.start(t, "")
	ask(t, p, "/", key.sign(nil))
	for i, c := range []struct {
		status int64
		keys   string
	}{
		{500, string(publish(next))}, {0, "<html>"}, {0, `{"keys":[]}`}, {0, `{"keys":[{"kty":"oct","k":"c2VjcmV0","kid":"2"}]}`},
		{0, string(publish(next)) + strings.Repeat(" ", maxKeySet)}, {0, string(publish(make65(next)...))},
	} {
		k.status.Store(c.status)
		k.keys.Store([]byte(c.keys))
		k.skip(keysRefresh)
		if got := ask(t, p, "/", next.sign(jwt.MapClaims{"exp": time.Now().Add(24 * time.Hour).Unix()})); got != "503 3" {
			t.Errorf("case %d: a token of an unknown key got %s", i, got)
		}
		if got := ask(t, p, "/", key.sign(jwt.MapClaims{"exp": time.Now().Add(24 * time.Hour).Unix()})); got != "[alice] []" {
			t.Errorf("case %d: a token of the last keys got %s", i, got)
		}
		if n := k.requests.Load(); n != int64(i+2) {
			t.Errorf("case %d: %d requests for keys", i, n)
		}
	}
}

func make65(key signer) (keys []signer) {
	for range maxKeys + 1 {
		keys = append(keys, key)
	}
	return keys
}

// The first client leaves before the keys arrive. The others wait for the same fetch, and the
// proxy serves further requests meanwhile.
func TestJWTRequestsWaitForTheFirstKeys(t *testing.T) {
	key := ecdsaSigner("1", jwt.SigningMethodES256, elliptic.P256())
	k := &keyServer{hold: make(chan struct{})}
	k.keys.Store(publish(key))
	p := k.start(t, "")
	release := sync.OnceFunc(func() { close(k.hold) })
	t.Cleanup(release)
	req, _ := http.NewRequest("GET", p.URL, nil)
	req.Header.Set("Authorization", key.sign(nil))
	impatient := http.Client{Timeout: 200 * time.Millisecond}
	if res, err := impatient.Do(req); err == nil {
		t.Errorf("got %s without keys", res.Status)
	}
	var clients sync.WaitGroup
	for range 20 {
		clients.Go(func() {
			if got := ask(t, p, "/", key.sign(nil)); got != "[alice] []" {
				t.Errorf("got %s", got)
			}
		})
	}
	if got := ask(t, p, "/open", ""); got != "[] []" {
		t.Errorf("another route got %s", got)
	}
	for deadline := time.Now().Add(4 * time.Second); p.Stats().Requests <= 20 && time.Now().Before(deadline); { // and the fetch
		time.Sleep(time.Millisecond)
	}
	release()
	clients.Wait()
	if n := k.requests.Load(); n != 1 {
		t.Errorf("the keys were fetched %d times", n)
	}
}

func TestJWTFetchesNoKeysWithoutTheTLSOfTheirURL(t *testing.T) {
	server := origin(t, func(http.ResponseWriter, *http.Request) { t.Error("the keys were requested without TLS") })
	p := proxytest.Start(t, All,
		through(`jwt: { issuer: "https://id.example", audience: api, keys: "https://id.example/jwks.json", pool: app }`, server))
	if got := ask(t, p, "/", ecdsaSigner("1", jwt.SigningMethodES256, elliptic.P256()).sign(nil)); got != "503 3" {
		t.Errorf("got %s", got)
	}
}

func TestKeysMayHavePaddingAndMustBeForVerification(t *testing.T) {
	x := base64.RawURLEncoding.EncodeToString(bytes.Repeat([]byte{9}, ed25519.PublicKeySize))
	for _, c := range []struct {
		name   string
		key    webKey
		usable bool
	}{
		{"padding", webKey{X: x + "="}, true},
		{"key_ops with verify", webKey{X: x, Operations: []string{"verify"}}, true},
		{"key_ops without verify", webKey{X: x, Operations: []string{"encrypt"}}, false},
		{"use for encryption", webKey{X: x, Use: "enc"}, false},
		{"too few bytes", webKey{X: x[:40]}, false},
	} {
		c.key.Type, c.key.Curve = "OKP", "Ed25519"
		if _, err := c.key.parse(); (err == nil) != c.usable {
			t.Errorf("%s: got error %v, want usable = %v", c.name, err, c.usable)
		}
	}
}

func TestJWTReadsKeysFromAFile(t *testing.T) {
	key := signer{"", jwt.SigningMethodRS256, rsaKey()} // without an ID
	text := func(file string) string {
		return `{ issuer: "https://id.example", audience: [web, api], keys: ` + file + ` }`
	}
	app := origin(t, func(http.ResponseWriter, *http.Request) {})
	p := proxytest.StartWithFiles(t, All, map[string][]byte{"keys.json": publish(key)}, through("jwt: "+text("keys.json"), app))
	for _, c := range []struct {
		authorization string
		want          int
	}{{key.sign(nil), 200}, {ecdsaSigner("x", jwt.SigningMethodES256, elliptic.P256()).sign(nil), 401}} {
		if res := get(t, p.URL, "Authorization", c.authorization); res.StatusCode != c.want {
			t.Errorf("got %d, want %d", res.StatusCode, c.want)
		}
	}
	limited, err := parseKeySet([]byte(strings.Replace(string(publish(key)), `"alg":""`, `"alg":"RS256"`, 1)))
	if err != nil {
		t.Fatal(err)
	}
	for method, want := range map[jwt.SigningMethod]bool{
		jwt.SigningMethodRS256: true, jwt.SigningMethodRS512: false, jwt.SigningMethodPS256: false,
	} {
		token := strings.TrimPrefix(signer{"", method, rsaKey()}.sign(nil), "Bearer ")
		if _, err := jwt.Parse(token, limited.keyOf); (err == nil) != want {
			t.Errorf("%s with a key for RS256: %v", method.Alg(), err)
		}
	}
	weak := key.public()
	weak.N = weak.N[:100]
	small, _ := json.Marshal(map[string][]webKey{"keys": {weak}})
	for content, want := range map[string]string{
		"x": "keys.json is not valid: this is not a JSON Web Key Set", `{}`: "has no usable key: it is empty",
		string(small): `key "": it has 600 bits; lbd accepts 2048 to 8192`,
		`{"keys":[{"kty":"RSA","kid":"a","use":"enc"}]}`:                         `key "a": it is not for signatures`,
		`{"keys":[{"kty":"EC","crv":"P-256","x":"AA","y":"AA"}]}`:                "a coordinate has 1 bytes instead of 32",
		strings.Replace(string(publish(key)), `"alg":""`, `"alg":"HS256"`, 1):    `algorithm "HS256" does not fit its type`,
		strings.Replace(string(publish(key)), `"use":"sig"`, `"use":"sig" x`, 1): "this is not a JSON Web Key Set",
	} {
		if err := fileError(t, "jwt: "+text("keys.json"), content); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", content, err, want)
		}
	}
}

func TestJWTVerifiesSignaturesOfLargeKeysOffTheLoop(t *testing.T) {
	for _, c := range []struct {
		key    signer
		inline bool
	}{
		{signer{"rsa", jwt.SigningMethodRS256, rsaKey()}, true}, {ecdsaSigner("p256", jwt.SigningMethodES256, elliptic.P256()), true},
		{ecdsaSigner("p384", jwt.SigningMethodES384, elliptic.P384()), false},
		{ecdsaSigner("p521", jwt.SigningMethodES512, elliptic.P521()), false},
	} {
		f, err := verifyJWT(node(t,
			`{ issuer: "https://id.example", audience: api, keys: f }`).WithFiles(map[string][]byte{"f": publish(c.key)}, nil))
		if err != nil {
			t.Fatal(err)
		}
		s := &l7.Session{Request: &l7.Request{Header: l7.Header{{Name: "Authorization", Value: c.key.sign(nil)}}}}
		for _, want := range []bool{c.inline, true} { // the second result is cached
			if got := f.Inline(s); got != want {
				t.Errorf("%s: on the loop %v, want %v", c.key.id, got, want)
			}
			if _, err := f.Request(s); err != nil {
				t.Errorf("%s: %v", c.key.id, err)
			}
		}
	}
}

func TestJWTRejectsWrongSettings(t *testing.T) {
	refuses(t, verifyJWT, []refusal{
		{`{ audience: a, keys: f }`, `issuer is missing`}, {`{ issuer: i, keys: f }`, `audience is missing`},
		{`{ issuer: i, audience: a }`, `keys is missing`},
		{`{ issuer: i, audience: a, keys: "https://id.example/k" }`, `pool must name the pool that serves id.example`},
		{`{ issuer: i, audience: a, keys: f, pool: id }`, `keys is a file, so no pool is needed`},
		{`{ issuer: i, audience: a, keys: "ftp://id.example/k" }`, `is not the URL of an HTTP server`},
		{`{ issuer: i, audience: 'a"b', keys: f }`, `has a quote`}, {`{ issuer: i, audience: [], keys: f }`, `audience has 0 elements`},
		{`{ issuer: i, audience: a, keys: f, claims: { "x y": sub } }`, `not a field name`},
		{`{ issuer: i, audience: a, keys: f, claims: { Host: sub } }`, `cannot carry a claim`},
		{`{ issuer: i, audience: [""], keys: f }`, `is empty`},
		{`{ issuer: i, audience: a, keys: f, claims: { Authorization: sub } }`, `cannot carry a claim`},
		{`{ issuer: i, audience: a, keys: f, claims: { x-user: sub, X-User: email } }`, `is listed twice`},
	})
}

func BenchmarkJWT(b *testing.B) {
	_, edKey, _ := ed25519.GenerateKey(rand.Reader)
	for _, key := range []signer{{"rsa", jwt.SigningMethodRS256, rsaKey()}, ecdsaSigner("p256", jwt.SigningMethodES256, elliptic.P256()),
		ecdsaSigner("p384", jwt.SigningMethodES384, elliptic.P384()),
		ecdsaSigner("p521", jwt.SigningMethodES512, elliptic.P521()), {"ed25519", jwt.SigningMethodEdDSA, edKey}} {
		set := publish(key)
		f, err := verifyJWT(node(b,
			`{ issuer: "https://id.example", audience: api, keys: f, claims: { x-user: sub } }`).WithFiles(map[string][]byte{"f": set}, nil))
		if err != nil {
			b.Fatal(err)
		}
		token := key.sign(nil)
		b.Run(key.id+"/cached", func(b *testing.B) {
			s := &l7.Session{Request: &l7.Request{Header: l7.Header{{Name: "Authorization", Value: token}}}}
			if !f.Inline(s) {
				f.Request(s)
			}
			b.ReportAllocs()
			for b.Loop() {
				if !f.Inline(s) {
					b.Fatal("the request leaves the loop")
				}
				if _, err := f.Request(s); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run(key.id+"/first", func(b *testing.B) {
			v, err := parseKeySet(set)
			if err != nil {
				b.Fatal(err)
			}
			parser := jwt.NewParser()
			b.ReportAllocs()
			for b.Loop() {
				if _, err := parser.Parse(strings.TrimPrefix(token, "Bearer "), v.keyOf); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func TestJWTDoesNotTrustTheHashOfAToken(t *testing.T) {
	v, err := newTokenVerifier(node(t, `{ issuer: i, audience: a, keys: "https://id.example/k", pool: id }`))
	if err != nil {
		t.Fatal(err)
	}
	set := new(keySet)
	set.verified.add(maphash.String(tokenSeed, "a.b.c"), allowance{until: time.Now().Add(time.Hour), token: "a.b.d"})
	if _, err := v.allowanceOf("a.b.c", set, set.keyOf); err == nil {
		t.Error("a token got the result of another one with the same hash")
	}
}
