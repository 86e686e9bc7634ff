package l4

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/internal/netdev"
)

// A packet that XDP sends on meets none of the kernel's filters and queues. So NAT stays in traffic control at an
// interface where an operator has set up any.

// bypassedAt names something of an operator's at an interface that XDP would bypass, or returns "".
func (d *Datapath) bypassedAt(l netlink.Link) string {
	name := l.Attrs().Name
	for _, parent := range []uint32{netlink.HANDLE_MIN_INGRESS, netlink.HANDLE_MIN_EGRESS} {
		for _, f := range filtersAt(d.network, l, parent) {
			if own, is := f.(*netlink.BpfFilter); !is || !strings.HasPrefix(own.Name, "lbd-") {
				return filterName(l, f, parent)
			}
		}
		if programs := d.foreignTCXPrograms(l, parent); len(programs) > 0 {
			return fmt.Sprintf("the tcx program %s on %s", programs[0], name)
		}
	}
	qdiscs, err := netdev.Complete(func() ([]netlink.Qdisc, error) { return d.network.QdiscList(l) })
	if err != nil {
		return fmt.Sprintf("the qdiscs of %s, which lbd cannot list (%v)", name, err)
	}
	for _, q := range qdiscs {
		// The kernel's default qdiscs have no handle, and so no settings and no filters.
		if a := q.Attrs(); a.Handle == 0 || a.Parent == netlink.HANDLE_CLSACT {
			continue
		}
		if filters, _ := d.network.FilterList(l, q.Attrs().Handle); len(filters) > 0 || !onlyQueues(q) {
			return fmt.Sprintf("the qdisc %s on %s", q.Type(), name)
		}
	}
	return ""
}

// chainAt returns a reason that names a chain of nftables at an interface, or "". The reason must not suggest that the
// chain filters NAT in traffic control. The kernel runs an ingress chain after that, and no egress chain for a packet that
// traffic control has redirected.
func chainAt(l netlink.Link, chains []netdev.Chain) string {
	name := l.Attrs().Name
	for _, c := range chains {
		if c.Hooks(name) || slices.ContainsFunc(l.Attrs().AltNames, c.Hooks) {
			return fmt.Sprintf("%s has the chain %s of the nftables table %s (translated packets still bypass it)", name, c.Name, c.Table)
		}
	}
	return ""
}

// onlyQueues reports whether a qdisc is one of the usual defaults, which limit no rate.
func onlyQueues(q netlink.Qdisc) bool {
	if fq, is := q.(*netlink.Fq); is {
		return fq.FlowMaxRate == math.MaxUint32
	}
	return slices.Contains([]string{"noqueue", "mq", "pfifo_fast", "fq_codel"}, q.Type())
}

// bypassedRule names a routing rule that XDP's lookups would not follow, or returns "". They give only the addresses.
func (d *Datapath) bypassedRule(family int) string {
	rules, _ := netdev.Complete(func() ([]netlink.Rule, error) { return d.network.RuleList(family) }) // a kernel may have no rules
	for _, r := range rules {
		if r.Tos != 0 || r.IPProto > 0 || r.IifName != "" || r.OifName != "" {
			return fmt.Sprintf("the routing rule with priority %d", r.Priority)
		}
	}
	return ""
}
