package tlsconn

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// crowd is a server, and clients that send it a ClientHello and nothing more. The server's clock advances only when it
// selects a certificate, by its cost.
type crowd struct {
	t         *testing.T
	scheduler *Scheduler
	config    *tls.Config
	hello     []byte
	elapsed   atomic.Int64

	// The loop owns these.
	served   []netip.Addr
	rejected map[netip.Addr]int
	turns    map[uint64]bool // the turns in which a client was served
	onServed func()
	cost     time.Duration
}

const handshakeCost = 2 * time.Millisecond

var busy, visitor = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")

func newCrowd(t *testing.T) *crowd {
	l, began := must(loop.New()), time.Now()
	c := &crowd{t: t, scheduler: NewScheduler(l, NewShared(1)), rejected: map[netip.Addr]int{}, turns: map[uint64]bool{}}
	c.onServed, c.cost = func() {}, handshakeCost
	l.UseClock(func() time.Time { return began.Add(time.Duration(c.elapsed.Load())) })
	certificate := authority.Issue(time.Hour, "a", "a.example").TLS()
	c.config = &tls.Config{
		GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) { return nil, h.Conn.(*Wire).Admit(h) },
		GetCertificate: func(h *tls.ClientHelloInfo) (*tls.Certificate, error) {
			w := h.Conn.(*Wire)
			c.served, c.turns[l.Turns()] = append(c.served, w.Owner.Network), true
			c.elapsed.Add(int64(c.cost))
			l.Post(c.onServed)
			return w.LimitSignature(&certificate), nil
		},
	}
	client, server := net.Pipe()
	go tls.Client(client, &tls.Config{ServerName: "a.example", CurvePreferences: []tls.CurveID{tls.X25519}}).Handshake()
	c.hello = make([]byte, 4096)
	c.hello = c.hello[:must(server.Read(c.hello))]
	server.Close()
	go l.Run(t.Context())
	return c
}

// arrive adds n clients from one address. It runs on the loop.
func (c *crowd) arrive(from netip.Addr, n int) {
	for port := range n {
		fds, raw := must(unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)), new(loop.Conn)
		must(0, raw.Init(c.scheduler.loop, fds[0], nil))
		owner := fairshare.Of(netip.AddrPortFrom(from, uint16(port)))
		var conn *Conn
		conn = Accept(c.scheduler, raw, c.config, true, owner, nil, func(err error) {
			if errors.Is(err, ErrTooManyHandshakes) {
				c.rejected[from]++
			}
			conn.Close()
		})
		conn.Received(c.hello)
		c.t.Cleanup(func() { unix.Close(fds[1]) })
	}
}

// run calls f on the loop, and waits until no client is left in the queue.
func (c *crowd) run(f func()) {
	done := make(chan struct{})
	var check func()
	check = func() {
		if _, waiting := c.scheduler.Load(); waiting > 0 {
			c.scheduler.loop.Post(check)
			return
		}
		close(done)
	}
	c.scheduler.loop.Post(func() { f(); check() })
	<-done
}

func TestACrowdFromOneAddressDelaysNeitherAVisitorNorTheLoop(t *testing.T) {
	c := newCrowd(t)
	c.run(func() {
		c.arrive(busy, MaxWaitingHandshakes+100)
		c.arrive(visitor, 1)
	})
	if place := slices.Index(c.served, visitor); place != 1 {
		t.Errorf("%d clients were served before the visitor, want 1", place)
	}
	if len(c.served) != MaxWaitingHandshakes || c.rejected[busy] != 101 {
		t.Errorf("%d clients were served and %d rejected, want %d and 101", len(c.served), c.rejected[busy], MaxWaitingHandshakes)
	}
	if len(c.turns) != len(c.served) {
		t.Errorf("%d handshakes took %d turns, want one turn each", len(c.served), len(c.turns))
	}
}

func TestAStandingQueueRejectsOnlyTheClientThatFillsIt(t *testing.T) {
	c := newCrowd(t)
	const afterASecond = int(1100 * time.Millisecond / handshakeCost)
	c.onServed = func() {
		if len(c.served) == afterASecond {
			c.arrive(busy, 10)
			c.arrive(visitor, 1)
		}
	}
	c.run(func() { c.arrive(busy, 1000) })
	if c.rejected[busy] != 10 || !slices.Contains(c.served, visitor) {
		t.Errorf("rejected: %v; want the 10 late clients of %v, and the visitor served", c.rejected, busy)
	}
}

func TestAClientIsRejectedAfterTheLongestWait(t *testing.T) {
	c := newCrowd(t)
	c.cost = MaxWait + loop.Tick
	c.run(func() { c.arrive(busy, 10) })
	if len(c.served) != 1 || c.rejected[busy] != 9 {
		t.Errorf("%d clients were served and %d rejected, want 1 and 9", len(c.served), c.rejected[busy])
	}
}

func TestTheLoopRunsWhileACertificateIsVerified(t *testing.T) {
	for _, dials := range []bool{true, false} {
		c := newCrowd(t)
		client, server := configs(tls.VersionTLS13)
		needsLoop := func(tls.ConnectionState) error {
			ran := make(chan struct{})
			c.scheduler.loop.Post(func() { close(ran) })
			select {
			case <-ran:
				return nil
			case <-time.After(time.Minute):
				return io.ErrNoProgress
			}
		}
		if dials {
			client.VerifyConnection = needsLoop
		} else {
			server.VerifyConnection = needsLoop
			server.GetConfigForClient = func(h *tls.ClientHelloInfo) (*tls.Config, error) {
				h.Conn.(*Wire).ComputeAside()
				return nil, nil
			}
		}
		e := connect(c.scheduler.loop, dials, true, client, server)
		e.close()
	}
}
