package proxy

import (
	"crypto"
	"crypto/tls"
	"io"
	"sync/atomic"
	"testing"
	"time"

	quicgo "github.com/quic-go/quic-go"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// remoteKey calls wait before each signature.
type remoteKey struct {
	crypto.Signer
	wait func()
}

func (k remoteKey) Sign(random io.Reader, digest []byte, o crypto.SignerOpts) ([]byte, error) {
	k.wait()
	return k.Signer.Sign(random, digest, o)
}

func TestARemoteKeyHoldsNoSlotWhileItWaits(t *testing.T) {
	t.Parallel()
	const clients = 4 // of each protocol, and more than there are slots
	var waiting atomic.Int64
	ca, answers, results := newAuthority("tenant"), make(chan struct{}), make(chan error, 2*clients)
	defer close(answers)
	certificate := ca.Issue(time.Hour, "a", "a.example").TLS()
	certificate.PrivateKey = remoteKey{certificate.PrivateKey.(crypto.Signer), func() { waiting.Add(1); <-answers }}
	l := startLabH3(t, withF(stock.Extend(l7.Filter{}, stock.Extras{Certificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &certificate, nil }})),
		listening("filters: [f]", listenerTLS("", closedPort(t))))
	for range clients {
		c, config := l.dial(), l.tlsConfig()
		config.RootCAs = ca.Pool()
		go func() {
			results <- tls.Client(c.Conn, &tls.Config{RootCAs: ca.Pool(), ServerName: "a.example"}).Handshake()
		}()
		go func() {
			_, err := quicgo.DialAddr(t.Context(), l.udp, config, &quicgo.Config{HandshakeIdleTimeout: patience})
			results <- err
		}()
	}
	l.await(func() bool { return waiting.Load() == 2*clients })
	if usedH3, _ := l.proxy.server.Threads[0].H3.Signing.Load(); usedH3+usedSlots(l.lab) > 0 {
		t.Error("a waiting handshake holds a slot")
	}
	for range 2 * clients {
		answers <- struct{}{}
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
}
