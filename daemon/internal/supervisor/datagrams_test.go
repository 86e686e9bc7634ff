package supervisor

import (
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/listen"
	"github.com/cirque-lb/lb/internal/config"
)

func TestUDPPortsOfOtherProgramsAreNotShared(t *testing.T) {
	fd, err := listen.BindSocket(listen.Endpoint{Bind: netip.MustParseAddrPort("127.0.0.1:0"), Datagrams: true}, true)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	taken, err := listen.LocalAddr(fd)
	if err != nil {
		t.Fatal(err)
	}
	sv := new(Supervisor)
	if err := sv.checkDatagrams(&config.Listener{Bind: taken, HTTP3: true}); err == nil ||
		!strings.Contains(err.Error(), taken.String()+"/udp: in use by") {
		t.Errorf("a port that another program shares: %v", err)
	}
	if err := sv.checkDatagrams(&config.Listener{Bind: taken}); err != nil {
		t.Errorf("without HTTP/3: %v", err)
	}
	sv.draining = []*worker{{datagrams: map[netip.AddrPort]control.DatagramSockets{taken: {Actual: taken}}}}
	if err := sv.checkDatagrams(&config.Listener{Bind: taken, HTTP3: true}); err != nil {
		t.Errorf("a port that a worker of this node has: %v", err)
	}
}
