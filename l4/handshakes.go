package l4

import (
	"fmt"
	"net/netip"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
)

// TakeHandshakes returns the handshake counts since the last call. Packets that arrive during the call may be missed.
//
// A listener's counts are keyed by its address. The NAT services of a VIP share one entry, whose key is the VIP with
// port 0. Only these NAT entries have a Completed count.
func (d *Datapath) TakeHandshakes() (map[netip.AddrPort]steering.Handshakes, error) {
	if d.kernel == nil {
		return nil, nil
	}
	perCPU := map[bpf.BindKey][]bpf.Handshakes{}
	var key bpf.BindKey
	var values []bpf.Handshakes
	entries := d.kernel.Handshakes.Iterate()
	for entries.Next(&key, &values) {
		perCPU[key], values = values, nil
	}
	if err := entries.Err(); err != nil {
		return nil, fmt.Errorf("read the counts of handshakes: %w", err)
	}
	all := make(map[netip.AddrPort]steering.Handshakes, len(perCPU))
	for key, values := range perCPU {
		if err := d.kernel.Handshakes.Delete(key); err != nil {
			return nil, fmt.Errorf("reset the counts of handshakes: %w", err)
		}
		var sum steering.Handshakes
		for _, v := range values {
			sum = sum.Plus(steering.Handshakes{Flows: v.Flows, SYNs: uint64(v.SYNs), Completed: uint64(v.Completed)})
		}
		all[netip.AddrPortFrom(key.Address.Addr(), key.Port)] = sum
	}
	return all, nil
}
