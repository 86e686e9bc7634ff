package l4

import (
	"fmt"
	"net/netip"

	"github.com/cirque-lb/lb/bpf"
)

// A switch port with a small MTU drops large tunnel packets without an ICMP message, and small heartbeats still pass.
// So some heartbeats are padded to the size of the largest tunnel packet, as in RFC 8899. The replies keep their size.
// If only smaller ones return, the node uses that size as the MTU of the path.

const (
	paddedEvery  = 4 // heartbeats; among more than 16 peers, about 4 peers get a padded one per heartbeat
	paddedRarely = 8 // times less often while replies are slow, because the link may be full
	narrowAfter  = 6 // padded heartbeats in a row without a reply, while the small ones got one
	// searchAfter is the number of such heartbeats after which smaller sizes are tried too. A full link also loses some, and
	// six more large packets after each loss would fill it further.
	searchAfter = 4
)

// plateaus are the sizes to try after the full one: the MTUs that the guides ask for, that of Ethernet, those of common
// overlays, and the minimum of IPv6.
var plateaus = [...]int{1592, 1560, 1500, 1450, 1400, 1280}

// pathSize is the result of the padded heartbeats to a peer. Sizes are those of IP packets.
type pathSize struct {
	full   int                // of the largest tunnel packet; 0: unknown
	missed int                // heartbeats of that size in a row without a reply
	passes [len(plateaus)]int // for how many more attempts the last reply of each size counts
}

// next returns the sizes to send with a heartbeat. While a result is pending, it need not be due.
func (s *pathSize) next(due bool) (sizes []int) {
	if pending := s.missed > 0 && s.missed <= narrowAfter; s.full == 0 || !due && !pending {
		return nil
	}
	sizes = []int{s.full} // first, because a full queue drops the end of a burst
	for i, size := range plateaus {
		if s.missed >= searchAfter && size < s.full {
			sizes, s.passes[i] = append(sizes, size), max(0, s.passes[i]-1)
		}
	}
	s.missed++ // the reply resets it
	return sizes
}

func (s *pathSize) receive(size int) {
	if size == s.full {
		*s = pathSize{full: s.full}
	}
	for i := range plateaus {
		if plateaus[i] == size && size < s.full {
			s.passes[i] = narrowAfter
		}
	}
}

// limit returns the largest size that passes if the full one does not, or 0.
func (s *pathSize) limit() int {
	for i, size := range plateaus {
		if s.missed > narrowAfter && s.passes[i] > 0 {
			return size
		}
	}
	return 0
}

// outerHeaders returns the size of the IP and UDP headers of a heartbeat.
func outerHeaders(peer netip.Addr) int {
	if peer.Is6() {
		return 40 + 8
	}
	return 20 + 8
}

// padTo sets the full size for a peer.
func (p *prober) padTo(peer netip.Addr, full int) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.peers[peer]; l != nil && l.size.full != full {
		l.size = pathSize{full: full}
	}
}

// limits returns pathSize.limit for the peers that have one.
func (p *prober) limits() map[netip.Addr]int {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	limits := map[netip.Addr]int{}
	for a, l := range p.peers {
		if limit := l.size.limit(); limit > 0 {
			limits[a] = limit
		}
	}
	return limits
}

// narrowByHeartbeats has the MTU of a peer verified, and lowers it if that has failed. problem is a line for the report, or "".
func (d *Datapath) narrowByHeartbeats(p *bpf.Peer) (problem string) {
	peer, clients := p.Address.Addr(), d.clientMTU()
	if p.MTU == maxMTU || clients == 0 { // there is no route, or no tunnel
		return ""
	}
	full := min(int(p.MTU), clients+maxOverhead(peer))
	d.prober.padTo(peer, full)
	limit := d.limits[peer]
	if limit == 0 || limit >= full {
		return ""
	}
	p.MTU = uint16(limit)
	return fmt.Sprintf("the path to peer %s drops packets of %d bytes, so tunnel packets are limited to %d bytes: "+
		"give the cards of both nodes and their switch ports the same MTU", peer, full, limit)
}
