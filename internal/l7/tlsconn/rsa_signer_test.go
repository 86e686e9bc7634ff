package tlsconn

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/signer"
)

var rsaKey = sync.OnceValue(func() *rsa.PrivateKey { return must(rsa.GenerateKey(rand.Reader, 2048)) })

// fakeHelper is the other end of an RSASigner's socket. The loop's clock advances only with elapsed.
type fakeHelper struct {
	*os.File
	signer  *RSASigner
	elapsed atomic.Int64
}

// newFakeHelper returns a helper whose signer has seen rsaKey once.
func newFakeHelper(t *testing.T) *fakeHelper {
	l, began := must(loop.New()), time.Now()
	fds := must(unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0))
	h := &fakeHelper{File: os.NewFile(uintptr(fds[1]), "helper"), signer: &RSASigner{loop: l}}
	t.Cleanup(func() { h.Close() })
	l.UseClock(func() time.Time { return began.Add(time.Duration(h.elapsed.Load())) })
	l.Post(func() { h.signer.Attach(fds[0]) })
	go l.Run(t.Context())
	if got := <-h.ask(t); got != nil {
		t.Fatalf("the first use of a key got %q", got)
	}
	return h
}

func (h *fakeHelper) ask(t *testing.T) <-chan []byte {
	result := make(chan []byte, 1)
	go func() { result <- h.signer.Sign(t.Context(), rsaKey(), make([]byte, 32), crypto.SHA256) }()
	return result
}

func (h *fakeHelper) receive() signer.Request {
	b := make([]byte, 4096)
	content, _, _ := signer.Cut(b[:must(h.Read(b))])
	return must(signer.ParseRequest(content))
}

func TestAKeyThatRecursIsSentToTheHelperOnce(t *testing.T) {
	h := newFakeHelper(t)
	for _, wantsKey := range []bool{true, false} {
		result := h.ask(t)
		if hasKey := len(h.receive().Key) > 0; hasKey != wantsKey {
			t.Errorf("the request has a key: %t, want %t", hasKey, wantsKey)
		}
		must(h.Write(signer.AppendReply(nil, []byte("signature"))))
		if got := <-result; string(got) != "signature" {
			t.Errorf("got %q", got)
		}
	}
}

func TestTheCallerSignsIfTheHelperDoesNot(t *testing.T) {
	for name, c := range map[string]struct {
		fault       func(*fakeHelper)
		stays, asks bool
	}{
		"it fails":  {fault: func(h *fakeHelper) { must(h.Write(signer.AppendReply(nil, nil))) }, stays: true},
		"it exits":  {fault: func(h *fakeHelper) { h.Close() }, asks: true},
		"it is off": {fault: func(h *fakeHelper) { h.signer.loop.Post(func() { h.signer.Enable(false) }) }},
		"it is late": {fault: func(h *fakeHelper) {
			h.elapsed.Add(int64(maxSignerDelay + loop.Tick))
			h.signer.loop.Post(func() {})
		}, asks: true},
	} {
		h := newFakeHelper(t)
		result := h.ask(t)
		h.receive()
		c.fault(h)
		if got := <-result; got != nil {
			t.Errorf("%s: got the signature %q", name, got)
		}
		if !c.stays {
			<-h.ask(t)
			<-h.ask(t)
		}
		if got, want := h.signer.State(), (SignerState{IsAttached: c.stays, IsUsed: true, IsWanted: c.asks}); got != want {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
}

func TestTheHelperHoldsABoundedNumberOfKeys(t *testing.T) {
	var keys recurringKeys
	var helper [signer.MaxKeys]keyID
	for i := range 10 * signer.MaxKeys {
		id := keyID{exponent: 1 + i/3%(2*signer.MaxKeys)} // three uses in a row, and some keys return
		if !keys.recurs(id) {
			continue
		}
		slot, isNew := keys.place(id)
		if isNew {
			helper[slot] = id
		}
		if helper[slot] != id || len(keys.slots) > signer.MaxKeys || len(keys.seen) > signer.MaxKeys {
			t.Fatalf("key %d would sign as key %d; %d are held and %d seen", id.exponent, helper[slot].exponent, len(keys.slots), len(keys.seen))
		}
	}
	if len(keys.slots) != signer.MaxKeys {
		t.Errorf("%d keys are held, want %d", len(keys.slots), signer.MaxKeys)
	}
}
