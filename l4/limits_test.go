package l4

import (
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestTheMapsHoldWhatTheLimitsAllow(t *testing.T) {
	for name, c := range map[string]struct{ need, have int }{
		"vips":     {2*steering.MaxVIPs + 1, bpf.VIPs},
		"ports":    {steering.MaxPortsPerVIP, bpf.VIPPorts},
		"binds":    {2 * steering.MaxBinds, bpf.Binds},
		"slots":    {steering.MaxSlots, bpf.BindSlots},
		"sockets":  {steering.MaxSockets, bpf.Slots},
		"services": {2*steering.MaxServices + 1, bpf.Services},
		"backends": {2*steering.MaxServiceBackends + 1, bpf.Backends},
		"sources":  {2 * steering.MaxSources, bpf.Sources},
		"listed":   {steering.MaxListed, bpf.MaxListed},
	} {
		if c.need > c.have {
			t.Errorf("%s: the limit needs %d entries, and the map has %d", name, c.need, c.have)
		}
	}
}

func TestAPlanDoesNotCopyTheRingsOfServices(t *testing.T) {
	s := steeringOf(edge1)
	for i := range steering.MaxServices {
		s.Services = append(s.Services, steering.SteeredService{
			VIP: steering.VIP{Addr: netip.AddrFrom4([4]byte{198, 18, 0, byte(i)}), Port: 80, Protocol: terms.TCP}, Forward: "ipip",
			Backends: []steering.SteeredBackend{{Address: netip.AddrFrom4([4]byte{10, 1, 0, byte(i % 2)}), Weight: 1, TakesNew: true}},
		})
	}
	p := testPlanner()
	first, err := p.plan(s, newTables(make([]uint64, steering.Rows)))
	if err != nil {
		t.Fatal(err)
	}
	second, _ := p.plan(s, first)
	divisions := map[*division]bool{}
	for number := range first.rings {
		divisions[first.rings[number].division], divisions[second.rings[number].division] = true, true
	}
	if len(first.rings) != steering.MaxServices || len(divisions) != 2 || len(diff(first, second)) > 0 {
		t.Errorf("%d rings of two pools have %d divisions, and a second plan has %d writes",
			len(first.rings), len(divisions), len(diff(first, second)))
	}
}
