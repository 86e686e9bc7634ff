package tlsconn

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/mldsa"
	"crypto/rsa"
	"testing"
)

// A key that counts as remote signs without a slot, so nothing would limit the CPU time of its signatures.
func TestNoKeyFromAFileCountsAsRemote(t *testing.T) {
	for _, key := range []crypto.Signer{&rsa.PrivateKey{}, &ecdsa.PrivateKey{}, ed25519.PrivateKey{}, &mldsa.PrivateKey{}} {
		if IsRemote(key) {
			t.Errorf("%T counts as remote", key)
		}
		if !IsRemote(struct{ crypto.Signer }{key}) {
			t.Errorf("a program's own signer around %T counts as local", key)
		}
	}
}
