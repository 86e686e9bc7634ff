package l4

import (
	"fmt"
	"net/netip"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/netdev"
)

// A switch port with a small MTU drops large tunnel packets without an ICMP message, while small heartbeats still pass.
// To detect this, some heartbeats are padded to the size of the largest tunnel packet, as in RFC 8899, and the reply
// has the same size as the request. If only smaller heartbeats are answered, the node uses the largest answered size as
// the path MTU.

const (
	// paddedEvery sets how often heartbeats are padded. In a small cluster, every fourth heartbeat to a peer is padded.
	// In a large cluster, the peers take turns, so that about four of them get a padded heartbeat in each round.
	paddedEvery = 4
	// Slow replies suggest that the link is full. The interval between padded heartbeats is then multiplied by
	// paddedRarely.
	paddedRarely = 8
	// narrowAfter is how many padded heartbeats in a row must be lost, while small ones are answered, before the MTU is
	// lowered.
	narrowAfter = 6
	// searchAfter is how many padded heartbeats must be lost before smaller sizes are tried too. One loss is not
	// enough, because a congested link also loses a few heartbeats. Trying all six smaller sizes (see plateaus) after
	// every loss would make the congestion worse.
	searchAfter = 4
)

// plateaus are the smaller sizes to try when full-size heartbeats are lost. 1592 and 1560 are the MTUs recommended in
// docs/guides/cluster.md. The others are the MTUs of Ethernet and common overlays, and the minimum MTU of IPv6.
var plateaus = [...]int{1592, 1560, 1500, 1450, 1400, 1280}

// pathSize tracks which sizes of padded heartbeats reach a peer. All sizes are IP packet lengths.
type pathSize struct {
	full   int // size of the largest tunnel packet, or 0 if unknown
	missed int // consecutive full-size heartbeats without a reply
	// passes[i] is positive if a heartbeat of size plateaus[i] has recently reached the peer. A reply of that size sets
	// the value to narrowAfter, and each request of that size subtracts one.
	passes [len(plateaus)]int
}

// next returns the sizes of the padded heartbeats to send in this round. Normally it returns sizes only when it is this
// peer's turn, which the argument indicates. Just after a padded heartbeat was lost, it does not wait for that turn.
func (s *pathSize) next(due bool) (sizes []int) {
	if pending := s.missed > 0 && s.missed <= narrowAfter; s.full == 0 || !due && !pending {
		return nil
	}
	sizes = []int{s.full} // send the full size first, because a full queue drops the end of a burst
	for i, size := range plateaus {
		if s.missed >= searchAfter && size < s.full {
			sizes, s.passes[i] = append(sizes, size), max(0, s.passes[i]-1)
		}
	}
	s.missed++ // count it as missed for now; a reply resets the count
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

// limit returns the path MTU that the heartbeats have found, which is the largest size that still reaches the peer. It
// returns 0 if full-size packets get through, or if no size does.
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

// padTo sets the size to which heartbeats to a peer are padded, which is that of the largest tunnel packet.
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

// limits returns pathSize.limit for the peers whose limit is not 0.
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

// narrowByHeartbeats asks the prober to verify a peer's MTU with padded heartbeats, and lowers p.MTU if these
// heartbeats are lost. It returns a line for the report, or "" if there is no problem.
func (d *Datapath) narrowByHeartbeats(p *bpf.Peer) (problem string) {
	peer, clients := p.Address.Addr(), d.clientMTU()
	if p.MTU == netdev.MaxMTU || clients == 0 { // there is no route, or no tunnel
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
