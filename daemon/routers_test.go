package daemon

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/osrg/gobgp/v4/pkg/packet/bgp"
	"golang.org/x/sys/unix"
)

// fakeRouter accepts BGP sessions. lbd always connects to port 179.
type fakeRouter struct {
	address  string
	sessions chan *net.TCPConn // established ones
}

func newFakeRouter(t *testing.T) *fakeRouter {
	t.Helper()
	pid := os.Getpid()
	r := &fakeRouter{address: netip.AddrFrom4([4]byte{127, 179, byte(pid >> 8), byte(pid)}).String(), sessions: make(chan *net.TCPConn, 16)}
	l, err := net.Listen("tcp", r.address+":179")
	if err != nil {
		t.Skipf("a router needs port 179: %v", err)
	}
	t.Cleanup(func() { l.Close() })
	open, err := bgp.NewBGPOpenMessage(65000, 90, netip.MustParseAddr("10.0.0.1"), nil)
	if err != nil {
		t.Fatal(err)
	}
	first, _ := open.Serialize()
	second, _ := bgp.NewBGPKeepAliveMessage().Serialize()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			if _, err := c.Write(append(first, second...)); err == nil {
				r.sessions <- c.(*net.TCPConn)
			}
		}
	}()
	return r
}

// A router must not notice `systemctl restart`: systemd keeps the connection, and the next
// supervisor continues the session.
func TestARestartBySystemdKeepsTheSessionsWithRouters(t *testing.T) {
	t.Parallel()
	r := newFakeRouter(t)
	s := newSite(t)
	text, err := os.ReadFile(s.file())
	if err != nil {
		t.Fatal(err)
	}
	text = append(text, "\nannounce: { bgp: { as: 65011, peers: [{ address: "+r.address+", as: 65000 }] } }\n"...)
	sd := newSystemd(t, s.dir)
	if err := os.WriteFile(s.file(), text, 0o644); err != nil {
		t.Fatal(err)
	}
	s.systemdJob("restart")
	c := sd.run(s)
	sd.hear("READY=1")
	sd.hear("FDSTORE=1") // the admin listener
	session := <-r.sessions
	defer session.Close()
	for range 2 {
		c.Process.Signal(unix.SIGTERM)
		sd.hear("FDSTORE=1\nFDPOLL=0\nFDNAME=bgp=")
		c.Process.Wait()
		c = sd.run(s)
		sd.hear("READY=1")
	}
	c.Process.Kill() // now the session ends
	c.Process.Wait()
	session.SetReadDeadline(time.Now().Add(time.Minute))
	sent, err := io.ReadAll(session)
	if err != nil && !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("after the end of lbd: %v", err)
	}
	keepAlives := 0
	for len(sent) > 0 {
		m, err := bgp.ParseBGPMessage(sent)
		if err != nil {
			t.Fatalf("lbd sent %x: %v", sent, err)
		}
		if _, is := m.Body.(*bgp.BGPNotification); is {
			t.Error("lbd ended the session")
		}
		if m.Header.Type == bgp.BGP_MSG_KEEPALIVE {
			keepAlives++
		}
		sent = sent[m.Header.Len:]
	}
	if keepAlives < 5 || len(r.sessions) > 0 {
		t.Errorf("%d keepalives on the first connection, want one at its begin and two for each restart; %d other connections",
			keepAlives, len(r.sessions))
	}
}
