package tlsconn

import (
	"context"
	"crypto"
	"crypto/fips140"
	"crypto/rsa"
	"crypto/x509"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/signer"
)

// RSASigner is a loop's connection to lbd-signer, which signs three times as fast as Go. The worker keeps its keys. So if
// the helper is absent, dead or late, the caller gets no signature and computes it by itself.
//
// Only State and Sign may be called off the loop.
type RSASigner struct {
	loop   *loop.Loop
	isOff  bool
	conn   *loop.Conn // nil without a helper
	keys   recurringKeys
	input  []byte
	output []byte
	// pending holds the callbacks of the unanswered requests, oldest first. Each holds a slot of a lane or a gate, which bounds them.
	pending []func(signature []byte)
	timer   loop.Timer // runs while requests are pending

	isAttached, isWanted atomic.Bool
	lastUse              atomic.Int64 // Unix time of the last RSA signature by anybody
}

// maxSignerDelay is how long the helper may take for one reply. The longest key needs a tenth of that.
const maxSignerDelay = 250 * time.Millisecond

// SignerState describes an RSASigner.
type SignerState struct {
	IsAttached bool // there is a helper
	IsUsed     bool // an RSA key has signed within signer.IdleTimeout
	IsWanted   bool // since the last call of State, a key that recurs has found no helper
}

// State returns the state, and resets its IsWanted.
func (s *RSASigner) State() SignerState {
	return SignerState{
		IsAttached: s.isAttached.Load(), IsWanted: s.isWanted.Swap(false),
		IsUsed: time.Since(time.Unix(s.lastUse.Load(), 0)) < signer.IdleTimeout,
	}
}

// Attach takes over a non-blocking socket to a new helper.
func (s *RSASigner) Attach(fd int) {
	s.detach()
	conn := new(loop.Conn)
	if conn.Init(s.loop, fd, s) != nil {
		return // Init has closed the socket, and the next signature asks for another helper
	}
	s.conn = conn
	s.isAttached.Store(true)
	s.isWanted.Store(false)
	s.Enable(!s.isOff)
}

// Enable permits or forbids the use of a helper. In FIPS 140 mode, only Go's module signs.
func (s *RSASigner) Enable(isOn bool) {
	s.isOff = !isOn || fips140.Enabled()
	if s.isOff {
		s.detach()
	}
}

// detach closes the socket, which makes the helper exit.
func (s *RSASigner) detach() {
	if s.conn == nil {
		return
	}
	s.conn.Close()
	s.loop.Stop(&s.timer)
	s.isAttached.Store(false)
	pending := s.pending
	s.conn, s.keys, s.input, s.pending = nil, recurringKeys{}, nil, nil
	for _, done := range pending {
		done(nil)
	}
}

// Sign asks the helper for a signature from another goroutine, and waits. It returns nil if the caller has to sign.
func (s *RSASigner) Sign(ctx context.Context, key *rsa.PrivateKey, digest []byte, o crypto.SignerOpts) []byte {
	result, digest := make(chan []byte, 1), slices.Clone(digest)
	s.loop.Post(func() { s.request(key, digest, o, func(signature []byte) { result <- signature }) })
	select {
	case signature := <-result:
		return signature
	case <-ctx.Done():
		return nil
	}
}

// request calls done once, now or later: with a signature, or with nil if the caller has to sign.
func (s *RSASigner) request(key *rsa.PrivateKey, digest []byte, o crypto.SignerOpts, done func(signature []byte)) {
	s.lastUse.Store(time.Now().Unix())
	pss, isPSS := o.(*rsa.PSSOptions)
	if s.isOff || !canSend(key) || !signer.Supports(o.HashFunc()) || isPSS && pss.SaltLength != rsa.PSSSaltLengthEqualsHash {
		done(nil)
		return
	}
	id := identify(key)
	if !s.keys.recurs(id) {
		done(nil)
		return
	}
	if s.conn == nil {
		s.isWanted.Store(true)
		done(nil)
		return
	}
	slot, isNew := s.keys.place(id)
	r := signer.Request{Slot: slot, Hash: o.HashFunc(), PSS: isPSS, Digest: digest}
	if isNew {
		r.Key = x509.MarshalPKCS1PrivateKey(key)
	}
	if len(s.pending) == 0 {
		s.loop.Set(&s.timer, maxSignerDelay, s)
	}
	s.pending, s.output = append(s.pending, done), r.Append(s.output[:0])
	s.conn.Write(s.output)
}

// canSend reports whether a key fits into a request. Encoding a key that is not precomputed would change it, while other
// threads use it.
func canSend(key *rsa.PrivateKey) bool {
	return key.N.BitLen() <= signer.MaxKeyBits && len(key.Primes) == 2 && key.Precomputed.Dp != nil
}

// Received implements loop.User.
func (s *RSASigner) Received(p []byte) {
	s.input = append(s.input, p...)
	for {
		content, rest, found := signer.Cut(s.input)
		if !found {
			return
		}
		if len(s.pending) == 0 {
			s.detach()
			return
		}
		done, signature := s.pending[0], append([]byte(nil), content...) // nil if the reply is empty
		s.pending, s.input = slices.Delete(s.pending, 0, 1), append(s.input[:0], rest...)
		s.loop.Stop(&s.timer)
		if len(s.pending) > 0 {
			s.loop.Set(&s.timer, maxSignerDelay, s)
		}
		done(signature)
	}
}

// Ended implements loop.User: the helper has exited.
func (s *RSASigner) Ended(error) { s.detach() }

// Writable implements loop.User.
func (s *RSASigner) Writable() {}

// Expired implements loop.Expirer: the helper is late.
func (s *RSASigner) Expired(*loop.Timer) { s.detach() }
