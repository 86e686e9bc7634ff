package l4

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/netdev"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/steering"
)

// Intervals and limits of heartbeats to peers.
const (
	heartbeatEvery = 500 * time.Millisecond
	// repeatEvery is the interval at which an unanswered heartbeat is repeated.
	repeatEvery = 50 * time.Millisecond
	// After overdueAfter unanswered repetitions, the cluster asks whether the peer is dead.
	overdueAfter = 3
	// After suspectAfter missed heartbeats, a change of membership may be imminent.
	suspectAfter = 2
	// After downAfter missed heartbeats, a peer counts as down. During a row transition, a SYN normally goes to the
	// row's previous owner first. That step is skipped if the previous owner is down.
	downAfter = 3
	// After silentAfter missed heartbeats, the peer counts as dead if gossip also reports it as failed.
	silentAfter = 6
	// After deadAfter heartbeats (14 s) without a reply or a beacon, the peer is dead.
	deadAfter = 28

	// While an unreachable peer may still be alive, this node suppresses TCP resets. maxHeld limits that period, and is
	// measured in heartbeats. It equals 15 minutes, after which Linux gives up on a connection anyway (tcp_retries2).
	maxHeld = 1800
)

// A congested link delays and drops heartbeats, and repeating them would make the congestion worse. So each path has a
// congestion score, called strain. Late replies raise the strain, and prompt replies lower it.
//
// A strained path gives its peer slack, which makes this node more patient in two ways. For each unit of slack, the
// node waits one more heartbeat before it repeats a request, and it tolerates missesPerSlack more losses. For example,
// with a slack of 2 a peer is down after 3 + 2 * 3 = 9 missed heartbeats.
//
// A power failure is still detected quickly, because it causes no late replies and therefore no slack.
const (
	maxSlack        = 6
	repeatsPerSlack = 5 // each unit of slack adds this to overdueAfter
	// Each unit of slack adds missesPerSlack to downAfter and silentAfter. Both sums must stay below deadAfter.
	missesPerSlack = 3
)

// convergingFor is how long a segment without a socket is dropped instead of being answered with a reset, after a change
// of the members. See docs/internals/steering.md.
const convergingFor = 2 * time.Second

// A prober sends heartbeats to the XDP programs of peers. A program replies without its
// daemon, so a restarting lbd does not look dead.
type prober struct {
	conn datagramConn

	mu    sync.Mutex // guards the fields below
	peers map[netip.Addr]*liveness
	tags  []uint32 // requests carry the first tag; replies may carry any of the tags
	view  uint16

	// strain is the combined strain of all paths. If this node's own link is congested, the combined strain rises
	// sooner than the strain of any single path.
	strain  int
	members []steering.Member // members of the current epoch
	// The member list of each view that this node has had recently (see viewOf). The map is cleared whenever the
	// membership changes in any way other than a removal.
	earlier map[uint16][]steering.Member
	awaits  bool // see steering.Steering.AwaitsFlows
}

// datagramConn is a UDP socket, or a simulated link in tests.
type datagramConn interface {
	ReadFromUDPAddrPort([]byte) (int, netip.AddrPort, error)
	WriteToUDPAddrPort([]byte, netip.AddrPort) (int, error)
	Close() error
}

// liveness is the state of a peer according to its heartbeat replies.
type liveness struct {
	requests      uint32 // sequence number of the last request
	missed        int    // requests in a row without a reply
	repeated      int    // repetitions since the last reply
	waited        int    // repeatEvery intervals since the first unanswered request
	strain, slack int    // see maxSlack
	prompt        bool   // the last reply arrived within repeatEvery
	vouched       int    // rounds left in which the peer counts as possibly alive; see vouchFor
	differed      int    // consecutive replies with a view that differs from ours
	joining       bool   // the peer has not replied since this node joined the cluster
	replied       bool   // at least one reply has arrived
	view          uint16
	heartbeat     steering.Heartbeat // according to the last reply
	size          pathSize
}

func (l *liveness) suspected() bool { return l.replied && l.missed >= suspectAfter }
func (l *liveness) overdue() bool {
	return l.repeated >= overdueAfter+repeatsPerSlack*l.slack || l.silent()
}
func (l *liveness) down() bool   { return l.missed >= downAfter+missesPerSlack*l.slack }
func (l *liveness) silent() bool { return l.missed >= silentAfter+missesPerSlack*l.slack }
func (l *liveness) dead() bool   { return l.missed >= deadAfter }

// cutOff reports whether the peer does not reply, but may be alive.
func (l *liveness) cutOff() bool { return l.down() && l.vouched > 0 && l.missed < maxHeld }

// newProber opens its socket in the caller's network namespace. If the argument early is true, the socket can bind to
// the address before the host has that address.
func newProber(from netip.Addr, early bool) (*prober, error) {
	if !from.IsValid() {
		return nil, errors.New("node.address is not set")
	}
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) {
			netdev.MarkAsControl(fd)
			if early {
				// This option covers IPv6 too. If setting it fails, the bind reports the error.
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_FREEBIND, 1)
			}
			// Forbid fragmentation. Padded heartbeats stand in for tunnel packets, which are never fragmented.
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE)
			if from.Is6() {
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE)
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_DONTFRAG, 1)
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_NO_CHECK6_RX, 1) // the programs send no checksums
			}
		})
	}}
	conn, err := config.ListenPacket(context.Background(), "udp", netip.AddrPortFrom(from, 0).String())
	if err != nil {
		return nil, fmt.Errorf("open the socket for heartbeats: %w", err)
	}
	return &prober{conn: conn.(*net.UDPConn), peers: map[netip.Addr]*liveness{}}, nil
}

// Format of a heartbeat (bpf/heartbeat.h), after the UDP header.
const (
	heartbeatSize       = 20
	heartbeatRequest    = 1
	heartbeatReply      = 2
	heartbeatCompatible = 3 // a request to a peer whose view is old but compatible; see lacksOnlyDeaths
	// noAges is a placeholder in a request. In its reply, the peer fills in how long ago its supervisor and its workers
	// were last active.
	noAges = 0xffffffff
)

func (p *prober) request(n uint32) []byte {
	b := []byte{0x20 | 4, heartbeatRequest, 0, 0, 0x10, 0x10}
	b = binary.BigEndian.AppendUint16(b, p.view)
	b = binary.BigEndian.AppendUint32(b, p.tags[0])
	b = binary.BigEndian.AppendUint32(b, n)
	return binary.BigEndian.AppendUint32(b, noAges)
}

// requestTo returns the current request for a peer.
func (p *prober) requestTo(l *liveness) []byte {
	b := p.request(l.requests)
	if p.lacksOnlyDeaths(l) {
		b[1] = heartbeatCompatible
	}
	return b
}

// maxEarlier bounds prober.earlier.
const maxEarlier = 64

// rememberView records the view of s, for lacksOnlyDeaths.
func (p *prober) rememberView(s steering.Steering) {
	if p == nil || len(s.Epochs) == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	members := s.Epochs[0].Members
	if p.earlier == nil || len(p.earlier) == maxEarlier || len(without(members, p.members)) > 0 {
		p.earlier = map[uint16][]steering.Member{}
	}
	p.members, p.awaits = members, s.AwaitsFlows
	p.earlier[steering.View(s.Epochs)] = members
}

func without(members, others []steering.Member) []steering.Member {
	if slices.Equal(members, others) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(members), func(m steering.Member) bool { return slices.Contains(others, m) })
}

// lacksOnlyDeaths reports whether a peer's view is out of date in a harmless way. That is so if the peer's supervisor
// has stopped, and every change since then was the removal of a dead member.
//
// Normally, nodes with different views suppress TCP resets. But a removal moves only the dead member's rows, so the two
// nodes still agree about all other rows. Resets are then safe, and they tell the dead member's clients to stop
// waiting.
func (p *prober) lacksOnlyDeaths(l *liveness) bool {
	theirs, known := p.earlier[l.view]
	if !known || l.view == p.view || l.heartbeat.Supervised || p.awaits {
		return false
	}
	return !slices.ContainsFunc(without(theirs, p.members), func(m steering.Member) bool {
		removed := p.peers[m.Address.Unmap()]
		return removed == nil || !removed.dead() || removed.cutOff()
	})
}

// setPeers replaces the peers that get heartbeats, and the tags and the view that the heartbeats carry.
func (p *prober) setPeers(peers []netip.Addr, tags []uint32, view uint16) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tags, p.view = slices.Clone(tags), view
	for _, a := range peers {
		if p.peers[a] == nil {
			p.peers[a] = &liveness{}
		}
	}
	maps.DeleteFunc(p.peers, func(a netip.Addr, _ *liveness) bool { return !slices.Contains(peers, a) })
}

func isMember(s steering.Steering) bool {
	return len(s.Epochs) > 0 && slices.ContainsFunc(s.Epochs[0].Members, func(m steering.Member) bool { return m.Name == s.Self })
}

// restartIfJoined reports whether this node has just joined the cluster. If so, it clears the counts of missed
// heartbeats.
//
// Members drop heartbeats from a node that has not joined, so at this point they would all look down. This node would
// then handle datagrams itself instead of forwarding them, and would duplicate NAT flows that the members already have.
func (p *prober) restartIfJoined(before, now steering.Steering) bool {
	if p == nil || isMember(before) || !isMember(now) {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range now.Epochs[0].Members {
		if l := p.peers[m.Address.Unmap()]; l != nil {
			l.missed, l.repeated, l.waited, l.joining = 0, 0, 0, true
		}
	}
	return true
}

// sendRequests sends the next heartbeat to each peer. It sends nothing if there is no cluster key, because peers reject
// packets without the authentication tag derived from that key.
func (p *prober) sendRequests() (hasPeers bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.tags) == 0 {
		return false
	}
	every := uint32(max(paddedEvery, len(p.peers)/paddedEvery))
	for a, l := range p.peers {
		var sizes []int
		turn := l.requests + uint32(a.As16()[15])
		if l.replied && l.missed == 0 && (l.prompt || turn%(every*paddedRarely) == 0) {
			sizes = l.size.next(turn%every == 0)
		}
		p.updateSlack(l)
		l.countRequest(p.view)
		// A failed send counts as a missed heartbeat.
		request, to := p.requestTo(l), netip.AddrPortFrom(a, bpf.TunnelPort)
		_, _ = p.conn.WriteToUDPAddrPort(request, to)
		for _, size := range sizes {
			padding := make([]byte, max(0, size-outerHeaders(a)-heartbeatSize))
			_, _ = p.conn.WriteToUDPAddrPort(slices.Concat(request, padding), to)
		}
	}
	return len(p.peers) > 0
}

// repeatRequests repeats the heartbeats that have no reply yet, so that a lost packet does not look like a silent peer.
// It reports whether any heartbeat was unanswered.
func (p *prober) repeatRequests() (waiting bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for a, l := range p.peers {
		if l.missed == 0 || l.silent() || len(p.tags) == 0 {
			continue
		}
		waiting = true
		l.waited++
		p.updateSlack(l)
		if l.missed > l.slack {
			l.repeated++
			_, _ = p.conn.WriteToUDPAddrPort(p.requestTo(l), netip.AddrPortFrom(a, bpf.TunnelPort))
		}
	}
	return waiting
}

// runRequests sends heartbeats until the stop channel is closed. After each round, it signals on the other channel. It
// takes none of the Datapath's locks, so a long Apply does not delay the heartbeats. The rounds of a node without a
// cluster share their wake-ups with other tasks. Those of a cluster's nodes should not coincide.
func (p *prober) runRequests(stop <-chan struct{}, sent chan<- struct{}, clustered bool) {
	defer close(sent)
	ticker := time.NewTicker(heartbeatEvery)
	defer ticker.Stop()
	var again <-chan time.Time
	next := func() <-chan time.Time {
		if clustered {
			return ticker.C
		}
		return pace.After(heartbeatEvery)
	}
	for due := next(); ; {
		select {
		case <-stop:
			return
		case <-due:
			due = next()
			if p != nil && p.sendRequests() {
				again = time.After(repeatEvery)
			}
			select {
			case sent <- struct{}{}:
			default:
			}
		case <-again:
			if p.repeatRequests() {
				again = time.After(repeatEvery)
			}
		}
	}
}

// countRequest advances the counters by one heartbeat. view is this node's own view.
func (l *liveness) countRequest(view uint16) {
	l.differed++
	if l.view == view || l.down() {
		l.differed = 0
	}
	l.missed++ // count it as missed for now; a reply resets the count
	l.requests++
	l.vouched = max(0, l.vouched-1)
}

// vouchFor records that some peers may be alive now, although they do not reply.
func (p *prober) vouchFor(peers []netip.Addr) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range peers {
		if l := p.peers[a]; l != nil {
			l.vouched = deadAfter
		}
	}
}

// runReplies receives replies until the socket is closed.
func (p *prober) runReplies() {
	b := make([]byte, netdev.MaxMTU)
	for {
		n, from, err := p.conn.ReadFromUDPAddrPort(b)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err == nil { // ignore errors, which are ICMP errors caused by an earlier request
			p.receive(from.Addr().Unmap(), b[:n])
		}
	}
}

func (p *prober) receive(from netip.Addr, b []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.peers[from]
	if l == nil || len(b) < heartbeatSize || b[1] != heartbeatReply || !slices.Contains(p.tags, binary.BigEndian.Uint32(b[8:])) {
		return
	}
	behind := l.requests - binary.BigEndian.Uint32(b[12:])
	if behind >= downAfter+maxSlack {
		// The reply is too old. Replies that are only a few requests behind are accepted, because a full queue can
		// delay them that long.
		return
	}
	if l.missed > 0 && l.replied && !l.joining && !l.silent() {
		p.updateStrain(l, behind > 0)
	}
	l.missed, l.repeated, l.waited, l.joining = 0, 0, 0, false
	l.replied = true
	l.size.receive(outerHeaders(from) + len(b))
	l.view = binary.BigEndian.Uint16(b[6:])
	age := func(at int) time.Duration { return time.Duration(binary.BigEndian.Uint16(b[at:])) * time.Millisecond }
	l.heartbeat = steering.Heartbeat{View: l.view, Supervised: age(16) < supervisedWithin, Serving: age(18) < servingWithin}
}

// updateSlack recomputes a peer's slack from the strain. A peer that is already down keeps its slack, so that more
// slack cannot revive the peer.
func (p *prober) updateSlack(l *liveness) {
	if !l.down() {
		l.slack = max(l.strain, p.strain, 1) - 1
	}
}

// updateStrain adjusts the strain when an awaited reply arrives. overtaken means that a newer request was sent before
// this reply came.
func (p *prober) updateStrain(l *liveness, overtaken bool) {
	change := -1
	if overtaken || l.waited >= overdueAfter {
		change = l.missed
	}
	l.prompt = !overtaken && l.waited == 0
	l.strain = min(max(l.strain+change, 0), maxSlack+1)
	p.strain = min(max(p.strain+change, 0), maxSlack+1)
}

// state summarises the peers' heartbeat replies.
//
// The first result tells the programs to drop unknown segments instead of answering with a reset. It is true if any
// peer has a different view, is cut off, or is suspected but not yet dead. Segments of such a peer's connections may
// arrive at this node.
//
// The other two results list the peers that are down (see downAfter) and those that are silent (see silentAfter).
func (p *prober) state() (differing bool, down, silent []netip.Addr) {
	if p == nil {
		return false, nil, nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for a, l := range p.peers {
		disagrees := l.replied && l.missed <= 1 && l.view != p.view && l.differed < maxHeld && !p.lacksOnlyDeaths(l)
		if disagrees || l.suspected() && !l.dead() || l.cutOff() {
			differing = true
		}
		// Be patient just after this node has joined. A peer replies only once it has applied the new membership, which
		// may take a busy peer some time.
		if l.down() && (!l.joining || l.dead()) {
			down = append(down, a)
		}
		if l.silent() {
			silent = append(silent, a)
		}
	}
	slices.SortFunc(down, netip.Addr.Compare)
	slices.SortFunc(silent, netip.Addr.Compare)
	return differing, down, silent
}

func (p *prober) close() error {
	if p == nil {
		return nil
	}
	return p.conn.Close()
}

// runLiveness does the work that follows each round of heartbeats. It updates the list of peers that are down, and the
// deadlines TransitionUntil and ConvergingUntil in bpf.Node. Then it sends beacons.
func (d *Datapath) runLiveness(sent <-chan struct{}) {
	for range sent {
		d.mu.Lock()
		if len(d.steering.Epochs) > 0 {
			_ = d.kernel.SupervisedAt.Put(uint32(0), monotonic()) // if this write fails, peers assume that the supervisor has paused
		}
		d.prober.vouchFor(d.receiveBeacons())
		if d.isUnplugged() {
			d.prober.vouchFor(d.down)
		}
		d.updateLiveness()
		d.mu.Unlock()
		d.sendBeacons()
	}
}

// updateLiveness updates the datapath according to the peers' latest heartbeat replies.
func (d *Datapath) updateLiveness() {
	differing, down, silent := d.prober.state()
	if !slices.Equal(down, d.down) || !slices.Equal(silent, d.silent) {
		d.down, d.silent = down, silent
		d.refreshNextHops()
	}
	if limits := d.prober.limits(); !maps.Equal(limits, d.limits) {
		d.limits = limits
		d.followPaths()
	}
	d.applied.node.ConvergingUntil = d.kernel.convergingUntil() // the heartbeats of peers also extend this time
	n, now := d.applied.node, monotonic()
	extendConvergence(&n, differing, now)
	if n != d.applied.node {
		d.kernel.storeNode(n)
		d.applied.node = n
	}
}

// extendConvergence updates the node's deadlines. If the bool argument is true, it restarts the converging period (see
// convergingFor). A deadline that has passed is set to zero, because testing for zero is cheaper for the programs than
// comparing times.
func extendConvergence(n *bpf.Node, reason bool, now uint64) {
	if reason {
		n.ConvergingUntil = now + uint64(convergingFor)
	} else if n.ConvergingUntil <= now {
		n.ConvergingUntil = 0
	}
	if n.TransitionUntil <= now {
		n.TransitionUntil = 0
	}
}

// beginTransition starts the two periods that follow a membership change; see steering.TransitionFor and convergingFor.
func beginTransition(n *bpf.Node, now uint64) {
	n.TransitionUntil = now + uint64(steering.TransitionFor)
	extendConvergence(n, true, now)
}

// A heartbeat reply says how long ago the peer's workers and supervisor were last active. These processes count as
// running if they were active within the following times.
const (
	servingWithin    = 500 * time.Millisecond // workers record every 250 ms that their event loops run
	supervisedWithin = 2 * heartbeatEvery
)

// Heartbeats returns the liveness of each peer that has answered a heartbeat, or should have by now.
func (d *Datapath) Heartbeats() map[netip.Addr]steering.Heartbeat {
	if d.prober == nil {
		return nil
	}
	d.prober.mu.Lock()
	defer d.prober.mu.Unlock()
	pulses := make(map[netip.Addr]steering.Heartbeat, len(d.prober.peers))
	for a, l := range d.prober.peers {
		if l.overdue() {
			pulses[a] = steering.Heartbeat{Silent: true}
		} else if l.replied {
			pulses[a] = l.heartbeat
		}
	}
	return pulses
}

// CutOffPeers lists the peers that do not reply, but may be alive. A peer may be alive if its beacons arrive, or if
// this node has lost its own link.
func (d *Datapath) CutOffPeers() []netip.Addr { return d.prober.peersWith((*liveness).cutOff) }

// DeadPeers lists the peers that have been silent for 14 s, and are not cut off.
func (d *Datapath) DeadPeers() []netip.Addr {
	return d.prober.peersWith(func(l *liveness) bool { return l.dead() && !l.cutOff() })
}

// peersWith returns the peers that have a property, sorted.
func (p *prober) peersWith(property func(*liveness) bool) (peers []netip.Addr) {
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for a, l := range p.peers {
		if property(l) {
			peers = append(peers, a)
		}
	}
	slices.SortFunc(peers, netip.Addr.Compare)
	return peers
}

// LoopHeartbeatFD returns the file descriptor of the array in which workers record that their event loops run, or 0 if
// there is no such array. The descriptor is open until Close.
func (d *Datapath) LoopHeartbeatFD() int {
	if d.kernel == nil {
		return 0
	}
	return d.kernel.LoopHeartbeat.FD()
}

// SilentPeers lists the peers whose programs do not reply. These peers are dead or cut off.
func (d *Datapath) SilentPeers() []netip.Addr {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.silent)
}

// DownPeers lists the peers that have missed the last three heartbeats. On a congested link, more misses are needed.
// Such a peer is dead, or the tunnel to it is broken.
func (d *Datapath) DownPeers() []netip.Addr { return d.prober.peersWith((*liveness).down) }

// otherPeers returns all peers except this node.
func (d *Datapath) otherPeers() (peers []netip.Addr) {
	for index, address := range d.applied.peers {
		if index != bpf.Self {
			peers = append(peers, address.Addr())
		}
	}
	return peers
}
