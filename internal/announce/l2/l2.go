// Package l2 makes VIPs reachable in a LAN whose router has no routes for them: one node
// replies to ARP and neighbour discovery for each VIP.
//
// The cluster assigns the VIPs. Before claiming a VIP, an Announcer probes for the address, and backs off if a foreign
// host is using the address. BPF programs answer the lookups (Options.ReplyFor), so that replies continue without this
// process. The Announcer answers any lookups that the programs let through.
//
// All methods may be called concurrently. Start reading at Open and Run. The decisions are made in claims.go,
// rivals.go settles conflicts between nodes that cannot gossip, and queue.go paces the frames.
package l2

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/netdev"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// Options configures an Announcer.
type Options struct {
	Interfaces []string     // the interfaces in the VIPs' networks
	Held       []netip.Addr // VIPs claimed by an earlier process; the BPF programs still answer for them
	// ReplyFor sets the VIPs for which the BPF programs answer lookups. The map is keyed by interface index.
	ReplyFor func(map[int][]netip.Addr) error
	Note     func(terms.Event)
	Log      *slog.Logger

	// The remaining fields are needed only in a cluster.
	Node     string
	Standing func() Standing                          // called by Run, twice a second and after each Assign
	Rank     func(node string, vip netip.Addr) uint64 // must be the same on all nodes; the higher rank wins
}

// Announcer replies to lookups of the VIPs that are assigned to this node.
type Announcer struct {
	options  Options
	monitor  *netdev.Monitor // nil while the monitor cannot be opened
	layout                   // owned by Run
	received chan received
	wake     chan struct{}
	claims   *claims // owned by Run

	receivers sync.WaitGroup

	mu       sync.Mutex // guards the fields below
	assigned *steering.Assignment
	report   steering.ClaimReport
	rivals   []string
}

// received is a message that arrived on a link.
type received struct {
	message
	on *link
}

// refreshEvery is how often the interfaces are reread even if the kernel has reported no change.
const refreshEvery = 5 * time.Second

// maxReceived is how many messages can wait for Run. They come in bursts: in a failover, a peer announces all its
// VIPs at once.
const maxReceived = 2048

// Open opens sockets on the interfaces, in the network namespace of the caller.
func Open(o Options) *Announcer {
	a := &Announcer{options: o, received: make(chan received, maxReceived), wake: make(chan struct{}, 1)}
	a.claims = newClaims(o, time.Now())
	a.claims.hasLink = func(vip netip.Addr) bool { return len(a.homes(vip)) > 0 }
	for _, name := range o.Interfaces {
		a.links = append(a.links, &link{name: name, missing: true})
	}
	a.refresh()
	return a
}

// Assign replaces the assignment, without waiting for the change to take effect.
func (a *Announcer) Assign(to steering.Assignment) {
	a.mu.Lock()
	a.assigned = &to
	a.mu.Unlock()
	select {
	case a.wake <- struct{}{}:
	default: // a wake-up is already pending
	}
}

// Report returns the current state.
func (a *Announcer) Report() steering.ClaimReport {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.report
}

// Rivals returns the sorted names of the peers that have said on the LAN that they have lost this node.
func (a *Announcer) Rivals() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.rivals
}

// Run claims the assigned VIPs until ctx ends. The programs in the kernel then continue to
// reply.
func (a *Announcer) Run(ctx context.Context) error {
	defer a.close()
	timer, ticker := time.NewTimer(0), time.NewTicker(refreshEvery)
	defer timer.Stop()
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-a.wake:
			a.stand()
			a.assign()
		case r := <-a.received:
			a.handle(r)
		case <-a.monitor.Changed():
			a.refresh()
		case <-ticker.C:
			a.refresh()
		case <-timer.C:
		}
		// A probe must not count as unanswered while its answer is in the queue.
		for range len(a.received) {
			a.handle(<-a.received)
		}
		if !time.Now().Before(a.claims.rivals.dueAt) {
			a.stand()
		}
		timer.Reset(time.Until(a.step()))
	}
}

func (a *Announcer) stand() {
	if a.options.Standing != nil {
		a.claims.stand(a.options.Standing(), time.Now())
	}
}

func (a *Announcer) close() {
	for _, l := range a.links {
		l.close()
	}
	if a.monitor != nil {
		a.monitor.Close()
	}
	a.receivers.Wait()
}

// assign passes the cluster's latest VIP assignment to a.claims. It leaves out any VIP for which this node has no
// suitable link.
func (a *Announcer) assign() {
	a.mu.Lock()
	assigned := a.assigned
	a.mu.Unlock()
	if assigned != nil {
		to := *assigned
		to.VIPs = slices.DeleteFunc(slices.Clone(to.VIPs), func(vip netip.Addr) bool { return len(a.candidates(vip)) == 0 })
		a.claims.assign(to, time.Now())
	}
}

func (a *Announcer) readHost() (_ *netdev.Host, err error) {
	if a.monitor == nil {
		a.monitor, err = netdev.Watch(netdev.Interfaces)
		if err != nil {
			return nil, err
		}
	}
	return a.monitor.Read()
}

// refresh applies changes of the interfaces.
func (a *Announcer) refresh() {
	host, err := a.readHost()
	if err != nil {
		a.mu.Lock()
		a.report.Problems = []string{err.Error()}
		a.mu.Unlock()
		return
	}
	var problems []string
	macs := map[string]string{}
	a.read(host)
	for _, l := range a.links {
		opened, err := l.refresh(host)
		if err != nil {
			problems = append(problems, err.Error())
		}
		if opened {
			a.receive(l)
		}
		if l.frames != nil {
			macs[l.name] = l.mac.String()
		}
	}
	a.assign()
	a.claims.rivals.lacksAddress = !slices.ContainsFunc(a.links, func(l *link) bool { return !a.sourceOf(l).IsUnspecified() })
	replies := a.byInterface(a.claims.replying())
	if err := a.options.ReplyFor(replies); err != nil {
		problems = append(problems, err.Error())
	}
	moved := a.moved(replies)
	a.mu.Lock()
	if first := a.report.MACs == nil; first && len(macs) == 0 || !first && (moved || !maps.Equal(macs, a.report.MACs)) {
		a.claims.relink(len(macs) > 0, time.Now())
	}
	a.report.MACs, a.report.Down, a.report.Problems = macs, len(a.links)-len(macs), problems
	a.mu.Unlock()
}

// deliverFrom returns a function that passes messages to Run. If Run is busy, they are dropped, and their senders repeat them.
func (a *Announcer) deliverFrom(l *link) func(message) {
	return func(m message) {
		select {
		case a.received <- received{m, l}:
		default:
		}
	}
}

// receive starts the receivers of a link.
func (a *Announcer) receive(l *link) {
	arp, icmp, deliver := l.frames, l.icmp, a.deliverFrom(l)
	a.receivers.Go(func() { receiveFrames(arp, deliver) })
	if icmp != nil {
		a.receivers.Go(func() { receiveNeighbours(icmp, deliver) })
	}
}

// tapLinks lets the node hear a rival's neighbour advertisements even if the host's firewall drops them. The sockets
// inspect every IPv6 packet, so they are open only while a peer is lost.
func (a *Announcer) tapLinks() {
	wanted := a.claims.rivals.isSplit(time.Now()) && slices.ContainsFunc(a.claims.assignment.VIPs, netip.Addr.Is6)
	for _, l := range a.links {
		switch {
		case !wanted && l.tap != nil:
			l.tap.Close()
			l.tap = nil
		case wanted && l.tap == nil && l.icmp != nil:
			tap, err := openFrames(l.index, unix.ETH_P_IPV6, onlyAdvertisements)
			if err != nil {
				a.options.Log.Debug("receive neighbour advertisements", "interface", l.name, "err", err)
				continue
			}
			l.tap = tap
			a.receivers.Go(func() { receiveFrames(tap, a.deliverFrom(l)) })
		}
	}
}

// handle replies to a lookup, or records that another host has an address.
func (a *Announcer) handle(r received) {
	switch {
	case a.own[r.mac.String()]:
		if a.noteTwin(r.on, r.mac) {
			a.refresh()
		}
	case r.hello != nil:
		if a.own[r.to.String()] { // a switch floods hellos for a dead node to all ports
			a.claims.hearHello(*r.hello, r.mac.String(), time.Now())
		}
	// Ignore a message from a link on which this VIP is not announced. In that network, the same address is not ours.
	case !slices.Contains(a.homes(r.vip), r.on):
	case !r.asks:
		a.claims.hear(r.message, time.Now())
	case a.claims.repliesFor(r.vip):
		a.send(r.on, reply(r.on.mac, r.message))
	}
}

// step advances the claims that are due, and returns the time of the next step. The BPF programs are updated first, so
// that they already reply when hosts receive the announcement.
func (a *Announcer) step() time.Time {
	before := a.claims.replying()
	due, next := a.claims.step(time.Now())
	if !slices.Equal(before, a.claims.replying()) {
		a.refresh()
	}
	a.tapLinks()
	a.publish()
	for _, o := range due {
		links := a.links
		if o.hello == nil {
			links = a.homes(o.vip)
		}
		for _, l := range links {
			a.send(l, o.frame(l.mac, a.sourceOf(l)))
		}
	}
	return next
}

// sourceOf returns the node's own IPv4 address on a link, or 0.0.0.0. It is never a VIP, because switches and hosts
// would learn from each hello that the VIP is here.
func (a *Announcer) sourceOf(l *link) netip.Addr {
	for _, p := range l.addresses {
		if p.Addr().Is4() && a.claims.byVIP[p.Addr()] == nil {
			return p.Addr()
		}
	}
	return netip.IPv4Unspecified()
}

// publish reports events and the state of the claims.
func (a *Announcer) publish() {
	events := a.claims.events
	a.claims.events = nil
	a.mu.Lock()
	a.report.Claims = a.claims.list(time.Now())
	a.rivals = a.claims.rivals.asking()
	for _, e := range events {
		if e.Kind == conflictEvent {
			a.report.Conflicts++
		}
	}
	a.mu.Unlock()
	for _, e := range events {
		a.options.Note(e)
	}
}

func (a *Announcer) send(l *link, frame []byte) {
	if err := l.send(frame); err != nil {
		a.options.Log.Debug("announce VIPs", "interface", l.name, "err", err)
	}
}
