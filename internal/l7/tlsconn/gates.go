package tlsconn

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/tls"
	"errors"
	"io"
	"math"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
)

// Gates limits how many of a worker's handshakes use the CPU at the same time. Each gate is a semaphore, whose permits
// are called slots here. A handshake holds a slot while it computes, and releases the slot while it waits for its peer.
//
// When more clients arrive than the CPUs can serve, the worker must reject them before it has spent work on them. So
// each kind of work has its own gate, and a crowd of new clients fills only Gates.Full.
type Gates struct {
	// Full is the gate for new clients. It covers the work from the ClientHello to the server's signature.
	Full *fairshare.Gate
	// Resumed is the gate for clients that may be resuming a session. If a client needs a full handshake after all, it
	// moves to the Full gate for the signature.
	Resumed *fairshare.Gate
	// Begun is the gate for the later steps of admitted handshakes, and for handshakes with backends. It never rejects.
	Begun *fairshare.Gate

	remote fairshare.Counter // handshakes that wait for a remote key
}

const (
	// MaxWaitingHandshakes is how many handshakes of new clients may wait at a gate. If one more arrives, the client
	// with the most waiting handshakes has one of them rejected.
	MaxWaitingHandshakes = 1024
	// MaxRemoteSignatures is a soft limit on the handshakes that wait for a remote key; see fairshare.Counter.
	MaxRemoteSignatures = 1024
	// maxGateWait is how long a new client may wait at a gate.
	maxGateWait = 3 * time.Second
)

// ErrTooManyHandshakes means that a client was rejected because the worker has no CPU time for its handshake.
var ErrTooManyHandshakes = errors.New("too many TLS handshakes at the same time")

// NewGates returns the gates of a worker with this number of event loops.
func NewGates(threads int) *Gates {
	return &Gates{
		Full:    fairshare.NewGate(threads+1, MaxWaitingHandshakes),
		Resumed: fairshare.NewGate(threads+1, MaxWaitingHandshakes),
		Begun:   fairshare.NewGate(threads+1, math.MaxInt), // the connection limits already bound this queue
	}
}

// These are ClientHello extension types (RFC 5077, section 3.2; RFC 8446, section 4.2.11).
const sessionTicket, preSharedKey = 35, 41

// MayResume reports whether a handshake might resume a session, and so need no signature. With TLS 1.2 the answer can
// be a false positive, because crypto/tls does not show whether the session ticket extension holds a ticket. A false
// positive costs little: TLS 1.2 does little work before its signature, and the signature still has to pass the Full
// gate.
func MayResume(hello *tls.ClientHelloInfo) bool {
	if slices.Contains(hello.SupportedVersions, tls.VersionTLS13) {
		return slices.Contains(hello.Extensions, preSharedKey)
	}
	return slices.Contains(hello.Extensions, sessionTicket)
}

// AwaitSlot waits at a gate for up to 3 s, or until ctx ends. It returns nil or ErrTooManyHandshakes.
func AwaitSlot(ctx context.Context, gate *fairshare.Gate, owner fairshare.Client) error {
	ctx, cancel := context.WithTimeout(ctx, maxGateWait)
	defer cancel()
	if gate.Acquire(ctx, owner) != nil {
		return ErrTooManyHandshakes
	}
	return nil
}

// Admit waits until the worker has time for a new client, or rejects the client. The server's GetConfigForClient must
// call Admit, because that callback is the last step before the key exchange.
func (w *Wire) Admit(hello *tls.ClientHelloInfo) error {
	gate := w.gates.Full
	if MayResume(hello) {
		gate = w.gates.Resumed
	}
	if err := w.enter(gate); err != nil {
		return err
	}
	growStack(0)
	return nil
}

// growStack gives the goroutine the 16 KiB of stack that a handshake needs, in one step and with few frames to move.
// The argument and the result only keep the compiler from removing the array.
//
//go:noinline
func growStack(i int) byte {
	var frame [9 << 10]byte
	return frame[i]
}

// enter takes a slot at gate, which is Full or Resumed. It fails if the client has left.
func (w *Wire) enter(gate *fairshare.Gate) error {
	if w.slot != gate {
		w.ReleaseSlot()
		w.rejected = w.queueAt(gate)
	}
	w.Mu.Lock()
	defer w.Mu.Unlock()
	if w.readErr != nil {
		w.rejected = w.readErr
	}
	return w.rejected
}

func (w *Wire) queueAt(gate *fairshare.Gate) error {
	if !gate.TryAcquire() {
		if w.admittedBy != gate && gate.IsCongested(w.Owner) {
			return ErrTooManyHandshakes
		}
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		w.Mu.Lock()
		w.stopWaiting = cancel
		if w.readErr != nil {
			cancel()
		}
		w.Mu.Unlock()
		if err := AwaitSlot(ctx, gate, w.Owner); err != nil {
			return err
		}
	}
	w.slot, w.admittedBy = gate, gate
	return nil
}

// AcquireSlot waits until a handshake that has begun may continue.
func (w *Wire) AcquireSlot() {
	_ = w.gates.Begun.Acquire(context.Background(), w.Owner) // cannot fail, because the queue is unbounded and the context never ends
	w.slot = w.gates.Begun
}

// ReleaseSlot lets another handshake compute, if this one holds a slot.
func (w *Wire) ReleaseSlot() {
	if w.slot != nil {
		w.slot.Release()
		w.slot = nil
	}
}

// LimitSignature returns a copy of c whose key takes a slot at Gates.Full before it signs. The key refuses to sign if
// the client has disconnected.
//
// Without this, a new client could bypass Gates.Full. It could offer an invalid ticket, enter through Gates.Resumed,
// and still get a full handshake.
func (w *Wire) LimitSignature(c *tls.Certificate) *tls.Certificate {
	signer, ok := c.PrivateKey.(crypto.Signer)
	if !ok {
		return c // crypto/tls will report the unusable key
	}
	limited := *c
	limited.PrivateKey = limitedSigner{signer, w}
	return &limited
}

type limitedSigner struct {
	crypto.Signer
	wire *Wire
}

// SignMessage implements crypto.MessageSigner, which crypto/tls prefers to Sign.
func (s limitedSigner) SignMessage(random io.Reader, message []byte, o crypto.SignerOpts) ([]byte, error) {
	w := s.wire
	if err := w.enter(w.gates.Full); err != nil {
		return nil, err
	}
	if IsRemote(s.Signer) {
		if !w.gates.remote.Acquire(w.Owner, MaxRemoteSignatures) {
			w.rejected = ErrTooManyHandshakes
			return nil, w.rejected
		}
		defer w.gates.remote.Release(w.Owner)
		w.ReleaseSlot()
		defer w.AcquireSlot()
	}
	return crypto.SignMessage(s.Signer, random, message, o)
}

// IsRemote reports whether a key may wait for another system, such as a key management service, when it signs. Such a
// key must hold no slot meanwhile, or one service that hangs would stop the handshakes of all listeners.
func IsRemote(key crypto.Signer) bool {
	switch key.(type) {
	case *rsa.PrivateKey, *ecdsa.PrivateKey, ed25519.PrivateKey:
		return false
	}
	return true
}
