package server

import (
	"testing"

	"github.com/cirque-lb/lb/internal/quicid"
)

func TestIDsOfThePreviousSecretStayReadable(t *testing.T) {
	t.Parallel()
	var keys idKeys
	key := func(secret rune) idKey { return idKey{quicid.NewKey([]byte{byte(secret)}), uint32(secret)} }
	for _, secret := range "abcc" {
		keys.add(key(secret))
	}
	for secret, want := range map[rune]bool{'a': false, 'b': true, 'c': true} {
		if socket, ok := keys.socketOf(newIDSource(key(secret)).newID(7)); ok != want || ok && socket != 7 {
			t.Errorf("secret %c: got %d, %v", secret, socket, ok)
		}
	}
}

func TestASocketRecognizesTheIDsOfItsPredecessor(t *testing.T) {
	t.Parallel()
	key := idKey{quicid.NewKey([]byte("secret")), 1}
	crashed, replacement := newIDSource(key), newIDSource(key)
	mistaken := 0
	for range 1000 {
		id := crashed.newID(7)
		if !crashed.generated(id, 7) {
			t.Fatalf("the socket would reset its own connection %x", id)
		}
		if replacement.generated(id, 7) {
			mistaken++
		}
	}
	if mistaken > 50 { // 4 on average
		t.Errorf("%d of 1000 waiting clients would get no reset", mistaken)
	}
}
