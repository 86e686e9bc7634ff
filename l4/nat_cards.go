package l4

import (
	"maps"
	"slices"

	"github.com/cirque-lb/lb/internal/netdev"
	"github.com/cirque-lb/lb/internal/terms"
)

// natCards are the cards that get the XDP program only so that it can translate the replies of backends. As with the
// cards towards routers (see findUplinks), attaching and detaching may reset the link.
type natCards struct {
	chosen  map[int]bool // keyed by interface index
	waiting map[int]bool // those that will be chosen once the node is drained
}

// mayResetCards reports whether the node is drained, or has yet to finish the first Apply of a cold start.
func (d *Datapath) mayResetCards() bool {
	return d.steering.Drained || !d.options.Serving && d.upkeep.sockets == nil
}

// keepNATCards keeps the program on the cards to which an earlier process has attached it. A card that no longer needs
// the program also keeps it, until its link may be reset.
func (d *Datapath) keepNATCards() {
	maps.DeleteFunc(d.natCards.chosen, func(index int, _ bool) bool { return d.host.At(index) == nil })
	toBackends := d.natInterfaces()
	if (len(toBackends) == 0 && d.nat == nil || d.options.NATInTC) && d.mayResetCards() {
		clear(d.natCards.chosen)
		return
	}
	for _, indexes := range toBackends {
		for _, index := range indexes {
			l := d.host.At(index)
			if l != nil && !d.natCards.chosen[index] && attachedMode(l.Attrs()) == terms.FastpathNative && d.runsOn(l) {
				d.natCards.chosen[index] = true
			}
		}
	}
}

// attachNATCards attaches the program to the cards towards backends where it would translate.
func (d *Datapath) attachNATCards(clients map[int]bool, obstacles map[int]string) {
	d.natCards.waiting = map[int]bool{}
	if !slices.ContainsFunc(slices.Collect(maps.Keys(clients)), func(index int) bool {
		return obstacles[index] == "" && d.placed.modes[index] == terms.FastpathNative
	}) {
		return
	}
	for number, indexes := range d.natInterfaces() {
		for _, index := range indexes {
			why, translates := obstacles[index]
			if !translates || why != "" || d.placed.modes[index] != "" || d.natCards.chosen[index] {
				continue
			}
			features, _ := netdev.ReadXDPFeatures(index) // an error counts as no feature
			if features&netdev.XDPRedirects == 0 {
				obstacles[index] = cannotRedirect(d.host.At(index))
			} else if whyNoLookups(d.host.At(index), d.nat.services[number].VIP.Addr) == "" {
				d.natCards.waiting[index] = true
			}
		}
	}
	if len(d.natCards.waiting) == 0 || !d.mayResetCards() {
		return
	}
	maps.Copy(d.natCards.chosen, d.natCards.waiting)
	clear(d.natCards.waiting)
	d.keepingCarriers(d.reconcileAttachments)
	d.refreshOrRetryNextHops() // next hops depend on where the programs are attached
}

func (d *Datapath) natCardNames() (names []string) {
	for _, index := range slices.Sorted(maps.Keys(d.natCards.chosen)) {
		if l := d.host.At(index); l != nil {
			names = append(names, l.Attrs().Name)
		}
	}
	return names
}
