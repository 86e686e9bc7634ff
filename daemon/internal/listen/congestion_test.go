package listen

import (
	"errors"
	"net/netip"
	"testing"
)

func TestAllSlotsGetTheCongestionControl(t *testing.T) {
	g, err := Open(netip.MustParseAddrPort("127.0.0.1:0"), 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	auto := congestionOf(g.FDs[0])
	if setCongestion(g.FDs[0], "bbr") == nil {
		auto = "bbr"
	}
	for _, step := range [][2]string{{"reno", "reno"}, {"unknown", "reno"}, {"auto", auto}} {
		if err := errors.Join(g.SetCongestionControl(step[0]), g.Grow(len(g.FDs)+1)); (err != nil) != (step[0] == "unknown") {
			t.Fatalf("%s: %v", step[0], err)
		}
		for _, fd := range g.FDs {
			if got := congestionOf(fd); got != step[1] || g.Congestion != got {
				t.Errorf("%s: a socket has %q, and the group %q", step[0], got, g.Congestion)
			}
		}
	}
}
