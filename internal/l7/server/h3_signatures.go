package server

import (
	"context"
	"crypto"
	"crypto/rsa"
	"crypto/tls"
	"io"
	"net"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
)

// limitSignatures changes c so that a handshake must get one of the given slots before it computes a signature.
// Otherwise hundreds of handshakes could compete with the event loops for the CPU. Package quic limits how many
// handshakes can be waiting. A handshake with a remote key takes no slot, and is counted in remote instead.
//
// TCP handshakes have a separate queue, tlsconn.Scheduler. If QUIC shared it, forged packets could fill it and lock out
// TCP clients.
func limitSignatures(c *tls.Config, slots *fairshare.Gate, remote *fairshare.Counter, helper *tlsconn.RSASigner) {
	find := c.GetCertificate
	c.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		found, err := find(hello)
		if found == nil {
			return nil, err
		}
		limited := *found
		if signer, ok := found.PrivateKey.(crypto.Signer); ok {
			limited.PrivateKey = limitedSigner{signer, slots, remote, helper, ownerOf(hello), hello.Context()}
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
	remote    *fairshare.Counter
	helper    *tlsconn.RSASigner
	owner     fairshare.Client
	handshake context.Context
}

func (s limitedSigner) Sign(random io.Reader, digest []byte, o crypto.SignerOpts) ([]byte, error) {
	if tlsconn.IsRemote(s.Signer) {
		if !s.remote.Acquire(s.owner, tlsconn.MaxRemoteSignatures) {
			return nil, tlsconn.ErrTooManyHandshakes
		}
		defer s.remote.Release(s.owner)
		return s.Signer.Sign(random, digest, o)
	}
	ctx, cancel := context.WithTimeout(s.handshake, tlsconn.MaxWait)
	defer cancel()
	if s.slots.Acquire(ctx, s.owner) != nil {
		return nil, tlsconn.ErrTooManyHandshakes
	}
	defer s.slots.Release()
	if key, isRSA := s.Signer.(*rsa.PrivateKey); isRSA {
		if signature := s.helper.Sign(s.handshake, key, digest, o); signature != nil {
			return signature, nil
		}
	}
	return s.Signer.Sign(random, digest, o)
}
