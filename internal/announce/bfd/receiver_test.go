package bfd

import (
	"errors"
	"net"
	"testing"
)

func TestAReceiverOpensOnceAndReportsAPortInUse(t *testing.T) {
	first := Monitor{receivers: map[receiverKey]*receiver{}}
	k := receiverKey{ipv4: true} // the kernel chooses the port
	if err := first.receive(k); err != nil {
		t.Fatal(err)
	}
	r := first.receivers[k]
	defer r.conn.Close()
	if err := first.receive(k); err != nil || first.receivers[k] != r {
		t.Errorf("a second session does not share the receiver: %v", err)
	}

	second := Monitor{receivers: map[receiverKey]*receiver{}}
	k.port = r.conn.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	var inUse *PortError
	if err := second.receive(k); !errors.As(err, &inUse) || inUse.Port != k.port {
		t.Errorf("got %v, want port %d in use", err, k.port)
	}
}
