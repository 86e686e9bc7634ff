package filter

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/textfile"
	"github.com/cirque-lb/lb/l7"
)

// These durations control when keys are fetched, and for how long.
const (
	keysRefresh  = 5 * time.Minute // age at which keys are fetched again, because the issuer may have revoked one
	keysInterval = 3 * time.Second // minimum time between fetches, whatever tokens clients send
	keysRetry    = time.Second     // replaces keysInterval after a fetch that reached no server
	keysTimeout  = 5 * time.Second // time limit for one fetch
)

// Limits of a key set.
const (
	maxKeySet = 64 << 10 // bytes
	maxKeys   = 64
)

// issuerKeys holds an issuer's current keys. They are fetched through a pool, so the pool's TLS, discovery and health
// check settings apply, and the process opens no connections outside the loop. A fetch does not belong to any client's
// request, so a client that leaves cannot cancel it.
type issuerKeys struct {
	url  *url.URL // nil if the keys are from a file
	pool string
	now  func() time.Time

	set       atomic.Pointer[keySet] // never nil
	refreshAt atomic.Int64           // Unix time in ns
	waiting   fairshare.Counter      // counts the requests that are blocked in the await method

	mu      sync.Mutex
	arrival chan struct{} // closed at the end of the current fetch; nil if none runs
	next    time.Time     // earliest time for the next fetch
	failure error         // error from the last fetch, or nil
}

func newIssuerKeys(n config.Node, c *jwtSettings) (*issuerKeys, error) {
	k := &issuerKeys{url: c.Keys.URL, pool: string(c.Pool), now: time.Now}
	k.set.Store(&keySet{})
	switch {
	case k.url != nil && k.pool == "":
		return nil, n.Key("keys").Errorf("keys is a URL, so pool must name the pool that serves %s", k.url.Host)
	case k.url == nil && k.pool != "":
		return nil, n.Key("pool").Errorf("keys is a file, so no pool is needed")
	case k.url != nil:
		return k, nil
	}
	set, err := config.ParseGranting(n, c.Keys.File, parseKeySet)
	if err == nil {
		k.set.Store(&keySet{keys: set.keys, digest: set.digest}) // what one filter has verified does not count for another
	}
	n.Skips(err)
	return k, nil
}

// current returns the keys. If they are old, it starts a fetch, but does not wait for it.
func (k *issuerKeys) current(s *l7.Session) *keySet {
	set := k.set.Load()
	if k.url != nil && k.now().UnixNano() >= k.refreshAt.Load() {
		k.fetch(s, set)
	}
	return set
}

// arrived is a closed channel. fetch returns it if newer keys are already available.
var arrived = func() <-chan struct{} { c := make(chan struct{}); close(c); return c }()

// fetch starts to fetch the keys, if that is allowed now. The parameter "seen" is the key set that the caller already
// has. The returned channel is closed once newer keys may be available. It is nil if no fetch can start, for example
// because the last one was too recent.
func (k *issuerKeys) fetch(s *l7.Session, seen *keySet) <-chan struct{} {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := k.now()
	switch {
	case k.set.Load() != seen:
		return arrived
	case k.url == nil || k.arrival != nil || now.Before(k.next):
		return k.arrival
	}
	k.next = now.Add(keysInterval)
	k.refreshAt.Store(now.Add(keysRefresh).UnixNano())
	pool := s.PoolNamed(k.pool)
	if k.url.Scheme == "https" && stock.Of(s).ConfigOf(pool).TLS == nil {
		k.failure = fmt.Errorf("pool %s has no tls, but the URL of the keys begins with https", k.pool)
		return nil
	}
	k.arrival = make(chan struct{})
	stock.Of(s).Fetch(&stock.Subrequest{Pool: pool, Request: &l7.Request{
		Method: "GET", Scheme: k.url.Scheme, Host: k.url.Host, Target: k.url.RequestURI(), Version: l7.HTTP11,
		Header: l7.Header{
			{Name: "Accept", Value: "application/json, application/jwk-set+json"}, // Kubernetes offers only the second type
			{Name: "User-Agent", Value: httpfield.UserAgent},
		},
	}}, keysTimeout, k.fetched)
	return k.arrival
}

// maxAwaiting is how many requests of a route may wait for keys. At this limit, a further request may wait only if its
// client has few requests waiting.
const maxAwaiting = 64

// await blocks until arrival, a channel returned by fetch, is closed. It must not run on the event loop.
func (k *issuerKeys) await(s *l7.Session, arrival <-chan struct{}) error {
	if arrival == arrived {
		return nil
	}
	owner := stock.Of(s).ShareOwner()
	if !k.waiting.Acquire(owner, maxAwaiting) {
		return &l7.Error{Status: 503, Reason: lb.Overload, Err: errors.New("lbd is at its fixed limit of requests that wait for keys")}
	}
	defer k.waiting.Release(owner)
	select {
	case <-arrival:
		return nil
	case <-s.Context().Done():
		return &l7.Error{Status: 503, Reason: lb.Overload, Err: s.Context().Err()}
	}
}

// fetched parses and stores the keys in the issuer's response. If the fetch failed, the previous keys stay in use.
func (k *issuerKeys) fetched(res *l7.Response, err error) error {
	var set *keySet
	defer func() { k.finishFetch(set, err) }()
	switch {
	case err != nil:
	case res.Status != 200:
		err = fmt.Errorf("%s responded with status %d", k.url, res.Status)
	default:
		if set, err = parseKeySet(res.Body); err != nil {
			err = fmt.Errorf("%s: %w", k.url, err)
		}
	}
	return err
}

// finishFetch ends a fetch. If the keys are unchanged, it keeps the old set with its cache of verified tokens.
func (k *issuerKeys) finishFetch(set *keySet, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.failure = err
	if set != nil && set.digest != k.set.Load().digest {
		k.set.Store(set)
	}
	if err != nil {
		if e := (*l7.Error)(nil); errors.As(err, &e) && !e.Sent {
			k.next = k.now().Add(keysRetry)
		}
		k.refreshAt.Store(k.next.UnixNano())
	}
	close(k.arrival)
	k.arrival = nil
}

// unavailable returns a 503 error if the last fetch failed, and otherwise nil. After a failed fetch, a token with an
// unknown key may well be valid.
func (k *issuerKeys) unavailable() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.failure == nil {
		return nil
	}
	e := &l7.Error{Status: 503, Source: l7.FromUpstream, Reason: lb.UpstreamProtocol, RetryAfter: k.next.Sub(k.now()),
		Err: fmt.Errorf("fetch the keys of the issuer: %w", k.failure)}
	if cause := (*l7.Error)(nil); errors.As(k.failure, &cause) {
		e.Reason = cause.Reason
	}
	return e
}

// keySet holds the keys of a JSON Web Key Set, and caches the tokens that they have verified.
type keySet struct {
	keys     []issuerKey
	digest   [32]byte // hash of the JSON text
	verified allowances[uint64]
}

// issuerKey is a public key with the algorithms for which it may be used. A token cannot select any other algorithm,
// such as an HMAC with the public key as its secret.
type issuerKey struct {
	id         string
	key        crypto.PublicKey
	algorithms []string
}

// quickKeyOf is keyOf for use on the event loop. It returns errSlowKey for keys whose signatures take too long to
// verify there. For example, one P-521 signature costs as much as 27 P-256 signatures.
func (s *keySet) quickKeyOf(t *jwt.Token) (any, error) {
	key, err := s.keyOf(t)
	switch k := key.(type) {
	case *rsa.PublicKey:
		if k.N.BitLen() > 4096 {
			return nil, errSlowKey
		}
	case *ecdsa.PublicKey:
		if k.Curve != elliptic.P256() {
			return nil, errSlowKey
		}
	}
	return key, err
}

// keyOf returns the key for a token.
func (s *keySet) keyOf(t *jwt.Token) (any, error) {
	if _, has := t.Header["crit"]; has {
		// The token requires extensions, and none are supported (RFC 7515, section 4.1.11).
		return nil, errCriticalHeader
	}
	id, _ := t.Header["kid"].(string)
	var found crypto.PublicKey
	for _, k := range s.keys {
		switch {
		case id != "" && k.id != id || !slices.Contains(k.algorithms, t.Method.Alg()):
		case id != "":
			return k.key, nil
		case found != nil:
			return nil, errManyKeys
		default:
			found = k.key
		}
	}
	if found == nil {
		return nil, errUnknownKey
	}
	return found, nil
}

// parseKeySet reads a JSON Web Key Set (RFC 7517). It ignores keys that it cannot use, and fails if no key is left.
func parseKeySet(text []byte) (*keySet, error) {
	if len(text) > maxKeySet {
		return nil, fmt.Errorf("the key set has more than %d bytes", maxKeySet)
	}
	var document struct {
		Keys []webKey `json:"keys"`
	}
	if err := json.Unmarshal(text, &document); err != nil {
		if bytes.Contains(text, []byte{0}) {
			err = fmt.Errorf("it %w", textfile.ErrNUL)
		} else if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			err = fmt.Errorf("line %d: %w", bytes.Count(text[:syntax.Offset], []byte("\n"))+1, err)
		}
		return nil, fmt.Errorf("this is not a JSON Web Key Set: %w", err)
	}
	if len(document.Keys) > maxKeys {
		return nil, fmt.Errorf("the key set has %d keys; the maximum is %d", len(document.Keys), maxKeys)
	}
	set := &keySet{digest: sha256.Sum256(text)}
	reason := errors.New("it is empty")
	for i := range document.Keys {
		key, err := document.Keys[i].parse()
		if err != nil {
			reason = fmt.Errorf("key %q: %w", document.Keys[i].ID, err)
			continue
		}
		set.keys = append(set.keys, key)
	}
	if len(set.keys) == 0 {
		return nil, fmt.Errorf("the key set has no usable key: %w", reason)
	}
	return set, nil
}

// webKey is a public key in JSON (RFC 7518, section 6, and RFC 8037). Using go-jose's key type instead would save
// little code: it has no key_ops, rejects padded numbers, and accepts small RSA keys. It also rejects RSA keys above
// 4096 bits, unless lbd changes a global variable that the rest of a Go program shares.
type webKey struct {
	Type       string   `json:"kty"`
	ID         string   `json:"kid"`
	Use        string   `json:"use"`
	Operations []string `json:"key_ops"`
	Algorithm  string   `json:"alg"`
	Curve      string   `json:"crv"`
	N          string   `json:"n"`
	E          string   `json:"e"`
	X          string   `json:"x"`
	Y          string   `json:"y"`
}

var (
	rsaAlgorithms     = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"}
	ecdsaAlgorithms   = []string{"ES256", "ES384", "ES512"}
	ed25519Algorithms = []string{"EdDSA"}
)

// RFC 9864 replaces the name EdDSA by Ed25519. The library finds a token's algorithm only in its global table.
func init() {
	jwt.RegisterSigningMethod("Ed25519", func() jwt.SigningMethod { return jwt.SigningMethodEdDSA })
}

func (w *webKey) parse() (k issuerKey, err error) {
	k.id = w.ID
	switch {
	case w.Use != "" && w.Use != "sig", w.Operations != nil && !slices.Contains(w.Operations, "verify"):
		err = errors.New("it is not for signatures")
	case w.Type == "RSA":
		k.algorithms = rsaAlgorithms
		k.key, err = w.rsa()
	case w.Type == "EC" && w.Curve == "P-256":
		k.algorithms = ecdsaAlgorithms[:1]
		k.key, err = w.ecdsa(elliptic.P256())
	case w.Type == "EC" && w.Curve == "P-384":
		k.algorithms = ecdsaAlgorithms[1:2]
		k.key, err = w.ecdsa(elliptic.P384())
	case w.Type == "EC" && w.Curve == "P-521":
		k.algorithms = ecdsaAlgorithms[2:]
		k.key, err = w.ecdsa(elliptic.P521())
	case w.Type == "OKP" && w.Curve == "Ed25519":
		k.algorithms = ed25519Algorithms
		k.key, err = w.ed25519()
	default:
		err = fmt.Errorf("type %q with curve %q is not supported", w.Type, w.Curve)
	}
	if err == nil && w.Algorithm != "" {
		method := jwt.GetSigningMethod(w.Algorithm)
		if method == nil || !slices.Contains(k.algorithms, method.Alg()) {
			return k, fmt.Errorf("algorithm %q does not fit its type", w.Algorithm)
		}
		k.algorithms = []string{method.Alg()}
	}
	return k, err
}

// Sizes of RSA keys, in bits. Smaller ones are not secure (RFC 7518, section 3.3), and larger
// ones would keep the loop busy.
const (
	minRSA = 2048
	maxRSA = 8192
)

func (w *webKey) rsa() (crypto.PublicKey, error) {
	n, err := decodeNumber(w.N)
	if err != nil {
		return nil, err
	}
	e, err := decodeNumber(w.E)
	if err != nil {
		return nil, err
	}
	modulus, exponent := new(big.Int).SetBytes(n), new(big.Int).SetBytes(e)
	if bits := modulus.BitLen(); bits < minRSA || bits > maxRSA {
		return nil, fmt.Errorf("it has %d bits; lbd accepts %d to %d", bits, minRSA, maxRSA)
	}
	if exponent.BitLen() < 2 || exponent.BitLen() > 31 || exponent.Bit(0) == 0 {
		return nil, errors.New("its exponent is not an odd number from 3 to 2^31")
	}
	return &rsa.PublicKey{N: modulus, E: int(exponent.Int64())}, nil
}

func (w *webKey) ecdsa(curve elliptic.Curve) (crypto.PublicKey, error) {
	size := (curve.Params().BitSize + 7) / 8
	point := []byte{4} // uncompressed (SEC 1, section 2.3.3)
	for _, text := range []string{w.X, w.Y} {
		n, err := decodeNumber(text)
		if err != nil {
			return nil, err
		}
		if len(n) != size {
			return nil, fmt.Errorf("a coordinate has %d bytes instead of %d", len(n), size)
		}
		point = append(point, n...)
	}
	return ecdsa.ParseUncompressedPublicKey(curve, point)
}

func (w *webKey) ed25519() (crypto.PublicKey, error) {
	key, err := decodeNumber(w.X)
	if err == nil && len(key) != ed25519.PublicKeySize {
		err = fmt.Errorf("it has %d bytes instead of %d", len(key), ed25519.PublicKeySize)
	}
	return ed25519.PublicKey(key), err
}

// decodeNumber decodes base64url. Some issuers add padding.
func decodeNumber(text string) ([]byte, error) {
	return base64.RawURLEncoding.DecodeString(strings.TrimRight(text, "="))
}
