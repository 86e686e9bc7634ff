package l4_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/l4"
)

func TestANewLinkAddressOfANextHopIsFollowed(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	a := s.nodes[0]
	s.steer(s.only(s.nodes[1]))
	deadline := time.Now().Add(time.Minute) // the periodic refresh alone would need over two
	for i := range byte(30) {
		s.ip(a.ns, fmt.Sprintf("neighbour replace 10.0.1.1 dev eth0 lladdr 02:00:00:00:01:%02x nud permanent", i))
		if !poll.Until(time.Until(deadline), time.Millisecond, func() bool { return l4.NextHopOfPeer(a.datapath) == [6]byte{2, 0, 0, 0, 1, i} }) {
			t.Fatalf("change %d: the program still sends to %x", i, l4.NextHopOfPeer(a.datapath))
		}
	}
}
