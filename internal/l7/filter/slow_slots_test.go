package filter

import (
	"crypto/elliptic"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/l7"
)

// authorize runs the Request phase for a request with an Authorization field, and returns its status.
func authorize(f l7.Filter, peer, field string) int {
	s := &l7.Session{Request: &l7.Request{Client: netip.MustParseAddrPort(peer), Header: l7.Header{{Name: "Authorization", Value: field}}}}
	f.Inline(s)
	_, err := f.Request(s)
	if e, ok := errors.AsType[*l7.Error](err); ok {
		return e.Status
	}
	return 200
}

func TestWrongCredentialsOfOneConnectionDoNotFailValidOnes(t *testing.T) {
	issuer, forger := ecdsaSigner("k", jwt.SigningMethodES384, elliptic.P384()), ecdsaSigner("k", jwt.SigningMethodES384, elliptic.P384())
	v, err := newTokenVerifier(node(t, `{ issuer: "https://id.example", audience: api, keys: "http://id.example/keys", pool: id }`))
	if err != nil {
		t.Fatal(err)
	}
	set, _ := parseKeySet(publish(issuer))
	v.keys.url = nil
	v.keys.set.Store(set)
	for name, test := range map[string]struct {
		filter       l7.Filter
		wrong, valid string
	}{
		"jwt": {v.filter(), forger.sign(nil), issuer.sign(nil)},
		"basic_auth": {built(t, basicAuth, fmt.Sprintf(`{ users: { alice: %q } }`, hashed(t, "secret"))),
			basic("alice", "wrong"), basic("alice", "secret")},
	} {
		slots := max(1, runtime.NumCPU()/2)
		for range slots {
			slowSlots.Acquire(t.Context(), fairshare.Client{})
		}
		wrong, valid := make(chan int, maxWaiting), make(chan int, 2)
		for range maxWaiting {
			go func() { wrong <- authorize(test.filter, "192.0.2.1:1", test.wrong) }()
		}
		poll.Until(time.Minute, time.Millisecond, func() bool { _, n := slowSlots.Load(); return n == maxWaiting })
		for _, peer := range []string{"192.0.2.1:2", "192.0.2.2:1"} {
			go func() { valid <- authorize(test.filter, peer, test.valid) }()
			select {
			case status := <-wrong:
				if status != 503 {
					t.Errorf("%s: the preempted request got %d", name, status)
				}
			case status := <-valid:
				t.Fatalf("%s: the valid request of %s got %d", name, peer, status)
			}
		}
		for range slots {
			slowSlots.Release()
		}
		if a, b := <-valid, <-valid; a != 200 || b != 200 {
			t.Errorf("%s: the valid requests got %d and %d", name, a, b)
		}
		for range maxWaiting - 2 {
			if status := <-wrong; status != 401 {
				t.Errorf("%s: a wrong request got %d", name, status)
			}
		}
	}
}

func TestOnlyTheClientWithAllPermitsCannotWaitForKeys(t *testing.T) {
	var k issuerKeys
	greedy := &l7.Session{Request: &l7.Request{Client: netip.MustParseAddrPort("192.0.2.1:1")}}
	other := &l7.Session{Request: &l7.Request{Client: netip.MustParseAddrPort("192.0.2.2:1")}}
	for range maxAwaiting {
		k.waiting.Add(stock.Of(greedy).ShareOwner())
	}
	fetched := make(chan struct{})
	close(fetched)
	if first, second := k.await(greedy, fetched), k.await(other, fetched); first == nil || second != nil {
		t.Errorf("the client with all places got %v, the other one %v", first, second)
	}
}
