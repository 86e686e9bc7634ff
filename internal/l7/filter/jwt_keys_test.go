package filter

import (
	"crypto/elliptic"
	"crypto/rsa"
	"encoding/base64"
	"errors"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// oddNumber returns an odd number that has so many bits.
func oddNumber(bits int) *big.Int { return new(big.Int).SetBit(big.NewInt(1), bits-1, 1) }

func TestAnRSAKeyMustHaveASafeSizeAndExponent(t *testing.T) {
	encode := func(n *big.Int) string { return base64.RawURLEncoding.EncodeToString(n.Bytes()) }
	for _, c := range []struct {
		bits     int
		exponent int64
		usable   bool
	}{
		{2047, 3, false}, {2048, 3, true}, {8192, 1<<31 - 1, true}, {8193, 3, false},
		{2048, 1, false}, {2048, 4, false}, {2048, 1<<31 + 1, false},
	} {
		key := webKey{Type: "RSA", N: encode(oddNumber(c.bits)), E: encode(big.NewInt(c.exponent))}
		if _, err := key.parse(); (err == nil) != c.usable {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestTheTypeAndTheCurveOfAKeyMustAgree(t *testing.T) {
	keys := []webKey{{Type: "OKP", Curve: "Ed25519", X: strings.Repeat("A", 43)}}
	for _, curve := range []elliptic.Curve{elliptic.P256(), elliptic.P384(), elliptic.P521()} {
		keys = append(keys, ecdsaSigner("", nil, curve).public())
	}
	for _, key := range keys {
		otherType, otherCurve := key, key
		otherType.Type, otherCurve.Curve = "oct", "X25519"
		for i, k := range []webKey{key, otherType, otherCurve} {
			if _, err := k.parse(); (err == nil) != (i == 0) {
				t.Errorf("%s with %s: got %v", k.Type, k.Curve, err)
			}
		}
	}
}

func TestATokenSelectsExactlyOneKey(t *testing.T) {
	set := keySet{keys: []issuerKey{
		{"a", &rsa.PublicKey{N: oddNumber(4096)}, []string{"RS256", "RS384"}},
		{"a", &rsa.PublicKey{N: oddNumber(4097)}, []string{"RS256"}},
		{"b", &rsa.PublicKey{N: oddNumber(4097)}, []string{"RS256"}},
	}}
	for c, want := range map[[2]string]error{
		{"a", "RS256"}: nil, {"", "RS384"}: nil, {"", "RS256"}: errManyKeys,
		{"b", "RS256"}: errSlowKey, {"b", "RS384"}: errUnknownKey, {"c", "RS256"}: errUnknownKey,
	} {
		token := &jwt.Token{Header: map[string]any{"kid": c[0]}, Method: jwt.GetSigningMethod(c[1])}
		if _, err := set.quickKeyOf(token); !errors.Is(err, want) {
			t.Errorf("%q: got %v, want %v", c, err, want)
		}
	}
}

func TestTheResultOfAFetchDecidesAboutTheNextOne(t *testing.T) {
	now := time.Unix(100, 0)
	for _, c := range []struct {
		err    error
		wait   time.Duration
		reason lb.Reason
	}{
		{errors.New("not JSON"), keysInterval, lb.UpstreamProtocol},
		{&l7.Error{Reason: lb.Overload, Sent: true}, keysInterval, lb.Overload},
		{&l7.Error{Reason: lb.Overload}, keysRetry, lb.Overload},
	} {
		k := issuerKeys{now: func() time.Time { return now }, next: now.Add(keysInterval), arrival: make(chan struct{})}
		k.finishFetch(nil, c.err)
		var e *l7.Error
		if !errors.As(k.unavailable(), &e) || e.RetryAfter != c.wait || e.Reason != c.reason {
			t.Errorf("%+v: got %#v", c, e)
		}
	}
}

func TestUnchangedKeysKeepTheirVerifiedTokens(t *testing.T) {
	text := string(publish(make65(ecdsaSigner("a", nil, elliptic.P256()))[:maxKeys]...))
	largest := &l7.Response{Status: 200, Body: []byte(text + strings.Repeat(" ", maxKeySet-len(text)))}
	k := issuerKeys{now: time.Now}
	k.set.Store(new(keySet))
	for _, changes := range []bool{true, false} {
		before := k.set.Load()
		k.arrival = make(chan struct{})
		if err := k.fetched(largest, nil); err != nil || (k.fetch(nil, before) == arrived) != changes {
			t.Errorf("got %v, want new keys: %v", err, changes)
		}
	}
}

func TestRequestsThatWaitForKeysAreBounded(t *testing.T) {
	var k issuerKeys
	s := &l7.Session{Request: &l7.Request{}}
	for range maxAwaiting {
		k.waiting.Acquire(stock.Of(s).ShareOwner(), maxAwaiting)
	}
	fetch := make(chan struct{})
	close(fetch)
	if k.await(s, fetch) == nil {
		t.Error("one more request may wait")
	}
	if err := k.await(s, arrived); err != nil {
		t.Errorf("a request that need not wait got %v", err)
	}
}

func TestARevokedKeyEndsWithTheNextRefresh(t *testing.T) {
	key, next := ecdsaSigner("1", jwt.SigningMethodES256, elliptic.P256()), ecdsaSigner("2", jwt.SigningMethodES256, elliptic.P256())
	k := &keyServer{}
	k.keys.Store(publish(key))
	p, token := k.start(t, ""), key.sign(nil)
	ask(t, p, "/", token)
	k.keys.Store(publish(next))
	k.skip(keysRefresh - 1)
	for range 10 {
		if got := ask(t, p, "/", token); got != "[alice] []" || k.requests.Load() != 1 {
			t.Fatalf("before the refresh: got %s after %d fetches", got, k.requests.Load())
		}
	}
	k.skip(1)
	for deadline := time.Now().Add(20 * time.Second); !strings.HasPrefix(ask(t, p, "/", token), "401"); {
		if time.Now().After(deadline) {
			t.Fatal("the revoked key is still accepted")
		}
	}
}
