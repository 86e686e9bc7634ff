package l7

import (
	"crypto"
	"crypto/tls"
	"io"
)

// limitSignatures makes the handshakes of a configuration compute their signatures while they hold a
// place in slots. Hundreds of runnable handshakes would delay the loops. handshakeLimiter is not used,
// because forged packets could fill its queue, and lock out the clients of TCP. Package quic bounds
// the handshakes that wait.
func limitSignatures(c *tls.Config, slots chan struct{}) {
	find := c.GetCertificate
	c.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		found, err := find(hello)
		if err != nil {
			return nil, err
		}
		limited := *found
		if signer, ok := found.PrivateKey.(crypto.Signer); ok {
			limited.PrivateKey = limitedSigner{signer, slots}
		}
		return &limited, nil
	}
}

type limitedSigner struct {
	crypto.Signer
	slots chan struct{}
}

func (s limitedSigner) Sign(random io.Reader, digest []byte, o crypto.SignerOpts) ([]byte, error) {
	s.slots <- struct{}{}
	defer func() { <-s.slots }()
	return s.Signer.Sign(random, digest, o)
}
