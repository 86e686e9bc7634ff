package daemon

import (
	"net/netip"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/announce/l2"
)

// openAnnouncer prepares the replies to ARP and neighbour discovery for VIPs; nil: VIPs are
// routed. It continues the replies of the previous process.
func (d *daemon) openAnnouncer() *l2.Announcer {
	held := d.repliesFor()
	if d.config.Announce.L2 == nil {
		if len(held) > 0 {
			if err := d.replyFor(nil); err != nil {
				d.log.Warn("stop announcing the VIPs of the previous lbd", "err", err)
			}
		}
		return nil
	}
	return l2.Open(l2.Options{
		Interfaces: d.config.Announce.L2.Interfaces, Held: held, ReplyFor: d.replyFor,
		Note: func(e lb.Event) { d.node.Note(e) }, Log: d.log,
	})
}

func (d *daemon) repliesFor() []netip.Addr {
	if d.datapath == nil {
		return nil
	}
	vips, err := d.datapath.RepliesFor()
	if err != nil {
		d.log.Warn("announce the VIPs of the previous lbd again", "err", err)
	}
	return vips
}

// replyFor lets the programs in the kernel reply. Without them, the announcer replies alone.
func (d *daemon) replyFor(vips map[int][]netip.Addr) error {
	if d.datapath == nil {
		return nil
	}
	return d.datapath.ReplyFor(vips)
}
