//go:build linux

package doctor

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
)

func TestDoctorChecksThePortsAndRoutesOfNAT(t *testing.T) {
	for _, c := range []struct {
		ports, interfaces int
		forwards, result  string
	}{{30000, 1, "0", "ok"}, {0, 1, "0", "fail"}, {100, 1, "0", "warn"}, {30000, 2, "0", "warn"}, {30000, 2, "1", "ok"}} {
		p := hostWith(t, map[string]string{"/proc/sys/net/ipv4/ip_forward": c.forwards})
		p.interfaces = make([]string, c.interfaces)
		p.daemon = &admin.Status{
			Services: []admin.Service{{Forward: "ipip"}, {Forward: "nat", Bind: "192.0.2.10:53", SourcePorts: c.ports}},
		}
		if got := p.nat(); len(got) != 1 || got[0].Result != c.result {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

// A fast path that has rejected its tables reports no ports, whatever the kernel's range is.
func TestDoctorNamesNATWithoutPortsOnce(t *testing.T) {
	p := hostWith(t, nil)
	p.daemon = &admin.Status{Services: []admin.Service{{Name: "dns", Forward: "nat"}, {Name: "ntp", Forward: "nat"}}}
	if got := p.nat(); len(got) != 1 || !strings.Contains(got[0].Fix, "lbctl status") {
		t.Errorf("got %+v, want one finding that points to the status", got)
	}
}
