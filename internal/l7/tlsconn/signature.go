package tlsconn

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/mldsa"
	"crypto/rsa"
	"crypto/tls"
	"io"

	"github.com/cirque-lb/lb/internal/signer"
)

// MaxRemoteSignatures is a soft limit on the handshakes that wait for a remote key; see fairshare.Counter.
const MaxRemoteSignatures = 1024

// LimitSignature returns a copy of c whose key takes a slot in the lane of new clients before it signs, and signs off
// the loop unless it is quick. The key refuses to sign if the client has disconnected.
//
// Without this, a new client could bypass that lane. It could offer an invalid ticket, enter through the lane of
// resumptions, and still get a full handshake.
func (w *Wire) LimitSignature(c *tls.Certificate) *tls.Certificate {
	key, ok := c.PrivateKey.(crypto.Signer)
	if !ok {
		return c // crypto/tls will report the unusable key
	}
	limited := *c
	limited.PrivateKey = limitedSigner{key, w}
	return &limited
}

type limitedSigner struct {
	crypto.Signer
	wire *Wire
}

// SignMessage implements crypto.MessageSigner, which crypto/tls prefers to Sign.
func (s limitedSigner) SignMessage(random io.Reader, message []byte, o crypto.SignerOpts) ([]byte, error) {
	h := s.wire.handshake
	if err := h.enter(&h.scheduler.full); err != nil {
		return nil, err
	}
	if IsRemote(s.Signer) {
		return s.signRemotely(random, message, o)
	}
	if key, isRSA := s.Signer.(*rsa.PrivateKey); isRSA && signer.Supports(o.HashFunc()) {
		if signature := h.askHelper(key, message, o); signature != nil {
			return signature, nil
		}
	}
	if !isQuick(s.Signer) {
		h.leaveLoop()
	}
	return crypto.SignMessage(s.Signer, random, message, o)
}

// askHelper suspends the handshake until lbd-signer has signed. The handshake keeps its slot meanwhile. If the result is
// nil, the step continues aside.
func (h *handshake) askHelper(key *rsa.PrivateKey, message []byte, o crypto.SignerOpts) (signature []byte) {
	hash := o.HashFunc().New()
	hash.Write(message)
	h.suspend(func() {
		h.scheduler.RSA.request(key, hash.Sum(nil), o, func(result []byte) {
			signature = result
			if signature == nil {
				h.stepAside()
				return
			}
			h.queue(&h.scheduler.begun)
		})
	})
	return signature
}

func (s limitedSigner) signRemotely(random io.Reader, message []byte, o crypto.SignerOpts) (signature []byte, err error) {
	w := s.wire
	remote := &w.scheduler.shared.remote
	if !remote.Acquire(w.Owner, MaxRemoteSignatures) {
		w.rejected = ErrTooManyHandshakes
		return nil, w.rejected
	}
	defer remote.Release(w.Owner)
	w.Await(func() { signature, err = crypto.SignMessage(s.Signer, random, message, o) })
	return signature, err
}

// isQuick reports whether a key signs in less time than a key exchange takes. P-384 and RSA need 10 to 30 times as long.
func isQuick(key crypto.PrivateKey) bool {
	switch key := key.(type) {
	case *ecdsa.PrivateKey:
		return key.Curve == elliptic.P256()
	case ed25519.PrivateKey:
		return true
	}
	return false
}

// IsRemote reports whether a key may wait for another system, such as a key management service, when it signs. Such a
// key must hold no slot meanwhile, or one service that hangs would stop the handshakes of all listeners.
func IsRemote(key crypto.Signer) bool {
	switch key.(type) {
	case *rsa.PrivateKey, *ecdsa.PrivateKey, ed25519.PrivateKey, *mldsa.PrivateKey:
		return false
	}
	return true
}
