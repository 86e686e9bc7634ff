package l4

import (
	"slices"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/internal/netdev"
)

// Many drivers reset the network card when a native XDP program is first attached, and the link then has to be
// negotiated again.

const (
	carrierWait  = 15 * time.Second // a 10GBASE-T link takes several seconds to come up
	carrierEvery = 50 * time.Millisecond
)

// keepingCarriers calls attach, and then waits until any links that attaching took down are up again. Without the wait,
// the node would try to join its cluster and check its backends while it has no network.
func (d *Datapath) keepingCarriers(attach func()) {
	var linked []netlink.Link
	for _, l := range d.host.Links {
		if netdev.HasCarrier(l) {
			linked = append(linked, l)
		}
	}
	attach()
	var restarted []netlink.Link
	for index := range d.placed.modes {
		l := d.host.At(index)
		restarted = append(append(restarted, l), d.host.Below(l)...)
	}
	start := time.Now()
	for _, l := range linked {
		if !slices.Contains(restarted, l) || d.hasCarrier(l) {
			continue
		}
		d.options.Log.Warn("waiting for the link, which the driver took down to attach XDP", "interface", l.Attrs().Name,
			"limit", carrierWait)
		for !d.hasCarrier(l) && time.Since(start) < carrierWait {
			time.Sleep(carrierEvery)
		}
	}
}

func (d *Datapath) hasCarrier(l netlink.Link) bool {
	now, err := d.network.LinkByIndex(l.Attrs().Index)
	return err == nil && netdev.HasCarrier(now)
}
