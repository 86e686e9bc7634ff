package l7

import (
	"testing"

	"github.com/cirque-lb/lb/l4/cid"
)

func TestIDsOfThePreviousSecretStayReadable(t *testing.T) {
	t.Parallel()
	var keys idKeys
	key := func(secret rune) idKey { return idKey{cid.NewKey([]byte{byte(secret)}), uint32(secret)} }
	for _, secret := range "abcc" {
		keys.add(key(secret))
	}
	for secret, want := range map[rune]bool{'a': false, 'b': true, 'c': true} {
		if socket, ok := keys.socketOf(key(secret).newID(7)); ok != want || ok && socket != 7 {
			t.Errorf("secret %c: got %d, %v", secret, socket, ok)
		}
	}
}
