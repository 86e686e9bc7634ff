package flows

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
)

func TestAGroupReportsACutFlowButNotThoseThatItStops(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	g := NewGroup()
	defer g.Stop()
	g.Keep(Client{To: netip.MustParseAddrPort(l.Addr().String()), Pause: time.Millisecond})
	serve := func() net.Conn {
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		go l4test.EchoStream(c, c.LocalAddr().String(), c.RemoteAddr().String())
		if err := g.Await(t.Context(), time.Minute, 2); err != nil {
			t.Fatal(err)
		}
		return c
	}
	cut := serve()
	cut.Close()
	serve()
	g.Stop()
	if r := g.Take(); r.Opened != 2 || len(r.Lost) != 1 || r.Lost[0].Source.String() != cut.RemoteAddr().String() {
		t.Errorf("got %+v, want two flows and the loss of %s", r, cut.RemoteAddr())
	}
}

func TestAUDPFlowFailsIfItMovesOrLosesADatagramThatItDoesNotRepeat(t *testing.T) {
	const first, other, dropped = "192.0.2.1:7", "192.0.2.2:7", ""
	for name, c := range map[string]struct {
		client  Client
		servers []string // who replies to each datagram; the last one also replies to all later ones
		want    error
	}{
		"lost":     {Client{Timeout: 10 * time.Millisecond}, []string{dropped}, os.ErrDeadlineExceeded},
		"repeated": {Client{Repeat: 10 * time.Millisecond}, []string{dropped, first}, nil},
		"moved":    {Client{}, []string{first, other}, l4test.ErrMoved},
	} {
		t.Run(name, func(t *testing.T) {
			p, err := net.ListenPacket("udp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer p.Close()
			go func() {
				for i, b := 0, make([]byte, 64); ; i++ {
					n, from, err := p.ReadFrom(b)
					if err != nil {
						return
					}
					if server := c.servers[min(i, len(c.servers)-1)]; server != dropped {
						p.WriteTo(fmt.Appendf(nil, "%-100s%s", server+" "+from.String(), b[:n]), from)
					}
				}
			}()
			c.client.Network, c.client.To = "udp", netip.MustParseAddrPort(p.LocalAddr().String())
			f, err := c.client.Dial(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			if err := errors.Join(f.Exchange(), f.Exchange()); !errors.Is(err, c.want) || f.Server.String() == other {
				t.Errorf("got %v and the server %s, want %v", err, f.Server, c.want)
			}
		})
	}
}
