package node

import (
	"testing"

	"github.com/cirque-lb/lb/internal/clientaddr"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestTheEventAboutADroppedPacketMasksItsSource(t *testing.T) {
	for _, c := range []struct{ subject, detail, want string }{
		{"10.0.0.1:80", "dropped tcp 192.0.2.77:5000 > 10.0.0.1:80 SYN", "dropped tcp 192.0.2.0:5000 > 10.0.0.1:80 SYN"},
		{"[fd00::1]:53", "dropped udp [2001:db8:1:2::7]:5000 > [fd00::1]:53", "dropped udp [2001:db8:1::]:5000 > [fd00::1]:53"},
		{"-", "dropped icmp from 192.0.2.77", "dropped icmp from 192.0.2.0"},
	} {
		e := terms.Event{Subject: c.subject, Detail: c.detail}
		if got := withMaskedSource(e, &clientaddr.Mask{Bits4: 24, Bits6: 48}); got != c.want || withMaskedSource(e, nil) != c.detail {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
