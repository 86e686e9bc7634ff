package server

import (
	"context"
	"crypto"
	"crypto/tls"
	"io"
	"net"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
)

// limitSignatures changes c so that the gate limits how many handshakes compute a signature at once. Otherwise hundreds
// of runnable handshakes would delay the loops. Engine.Handshakes is not used for this, because forged packets could
// fill its queue and lock out TCP clients. Package quic bounds the number of waiting handshakes.
func limitSignatures(c *tls.Config, slots *fairshare.Gate) {
	find := c.GetCertificate
	c.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		found, err := find(hello)
		if found == nil {
			return nil, err
		}
		limited := *found
		if signer, ok := found.PrivateKey.(crypto.Signer); ok {
			limited.PrivateKey = limitedSigner{signer, slots, ownerOf(hello), hello.Context()}
		}
		return &limited, nil
	}
}

func ownerOf(hello *tls.ClientHelloInfo) fairshare.Client {
	return fairshare.Of(hello.Conn.RemoteAddr().(*net.UDPAddr).AddrPort())
}

type limitedSigner struct {
	crypto.Signer
	slots     *fairshare.Gate
	owner     fairshare.Client
	handshake context.Context
}

func (s limitedSigner) Sign(random io.Reader, digest []byte, o crypto.SignerOpts) ([]byte, error) {
	if err := tlsconn.AwaitSlot(s.handshake, s.slots, s.owner); err != nil {
		return nil, err
	}
	defer s.slots.Release()
	return s.Signer.Sign(random, digest, o)
}
