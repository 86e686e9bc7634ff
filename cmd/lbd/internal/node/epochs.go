package node

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/cmd/lbd/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// An earlier epoch is kept while a member has a connection that depends on it, or has not
// published its needs yet, and for at most drain.timeout after it was replaced. Then the
// remaining connections are closed: by the workers, or else by destroying their sockets.
// Before that, they drain. Clients of HTTP then reconnect to the new owners without an error.

const (
	needsPart   = "needs"          // gossip record with the epochs that a node needs
	freshFor    = 10 * time.Second // time in which connections may still begin with a replaced epoch
	closingTime = 5 * time.Second  // time for the workers to close the remaining connections
	unneededMax = 256              // bound for forgotten epochs that this node remembers
)

// needs is the gossip record with the earlier epochs that connections of a node depend on.
// The node needs no other epoch that is older than Knows.
type needs struct {
	Knows  mark     `json:"knows"`
	Epochs []uint64 `json:"epochs"` // by digest
}

// mark is the position of an epoch in the order.
type mark struct {
	Counter uint64 `json:"counter"`
	Origin  string `json:"origin"`
}

func (m mark) after(e steering.Epoch) bool {
	return cmp.Or(cmp.Compare(m.Counter, e.Counter), cmp.Compare(m.Origin, e.Origin)) > 0
}

// Stragglers are the connections of this node that depend on an earlier epoch.
type Stragglers struct {
	Epoch   uint64 // digest of the epoch
	Flows   int
	Clients []netip.AddrPort // clients of some of these connections
}

// retention is the state of the epochs that are not current. Owned by run.
type retention struct {
	replaced  map[uint64]time.Time // by digest: when another epoch replaced it
	forgotten []steering.Epoch     // removed epochs, oldest first
	examining bool                 // connections are being examined, outside the loop
	next      time.Time            // earliest time of the next examination
	closing   map[uint64]time.Time // by digest: when the workers started to close the connections of an overdue epoch
	clients   []netip.AddrPort     // clients of these connections
	moved     []netip.AddrPort     // clients of the connections that drain
}

// tickRetention examines the connections while earlier epochs exist, and removes epochs
// without any. It reports whether the State of the workers changed.
func (n *Node) tickRetention() (changed bool) {
	if n.o.Cluster == nil {
		return false
	}
	epochs, now := n.o.Cluster.Epochs(), n.o.Now()
	r := &n.retention
	r.note(epochs, now)
	if n.o.Datapath != nil && len(epochs) > 1 && !r.examining && !now.Before(r.next) {
		n.findStragglers(epochs)
	}
	var forget []uint64
	dead, published := n.deadMembers(), recordsOf[needs](n.o.Cluster, needsPart)
	var forQUIC []uint64
	if len(n.applied.Steering.QUIC) > 0 {
		forQUIC = lastListings(epochs, n.o.Cluster.Peers(), dead)
	}
	for _, e := range slices.Concat(r.forgotten, epochs[min(1, len(epochs)):]) {
		since := r.replaced[e.Digest()]
		if slices.Contains(forQUIC, e.Digest()) && now.Sub(since) < n.running.config.Drain.Timeout {
			continue
		}
		if !since.IsZero() && unused(e, now.Sub(since), n.running.config.Drain.Timeout, dead, published) {
			forget = append(forget, e.Digest())
		}
	}
	n.o.Cluster.Forget(forget)
	r.remember(epochs, forget)
	return r.tidy(epochs)
}

// lastListings returns the digest of the newest epoch with each peer that only gossip has lost.
// QUIC connections need no row, so even a member without weight may have some. Their packets reach
// it while any epoch lists it.
func lastListings(epochs []steering.Epoch, peers []api.Peer, dead []string) (digests []uint64) {
	for _, p := range peers {
		if p.State != api.PeerDead || slices.Contains(dead, p.Name) {
			continue
		}
		if i := slices.IndexFunc(epochs, func(e steering.Epoch) bool { return plan.ListedEver([]steering.Epoch{e}, p.Name) }); i >= 0 {
			digests = append(digests, epochs[i].Digest())
		}
	}
	return digests
}

// note records when the earlier epochs were replaced.
func (r *retention) note(epochs []steering.Epoch, now time.Time) {
	if r.replaced == nil {
		r.replaced, r.closing = map[uint64]time.Time{}, map[uint64]time.Time{}
	}
	for i, e := range epochs {
		if _, known := r.replaced[e.Digest()]; i > 0 && !known {
			r.replaced[e.Digest()] = now
			r.examineBy(now.Add(closingTime))
		}
	}
}

// remember keeps the removed epochs, because each call of Forget must list all of them.
func (r *retention) remember(epochs []steering.Epoch, forget []uint64) {
	for _, e := range epochs[min(1, len(epochs)):] {
		if slices.Contains(forget, e.Digest()) {
			r.forgotten = append(r.forgotten, e)
		}
	}
	r.forgotten = slices.DeleteFunc(r.forgotten, func(e steering.Epoch) bool { return !slices.Contains(forget, e.Digest()) })
	r.forgotten = r.forgotten[max(0, len(r.forgotten)-unneededMax):]
}

// tidy removes state about epochs that no longer exist.
func (r *retention) tidy(epochs []steering.Epoch) (changed bool) {
	known := map[uint64]bool{}
	for _, e := range slices.Concat(epochs, r.forgotten) {
		known[e.Digest()] = true
	}
	maps.DeleteFunc(r.replaced, func(d uint64, _ time.Time) bool { return !known[d] })
	maps.DeleteFunc(r.closing, func(d uint64, _ time.Time) bool {
		return !slices.ContainsFunc(epochs, func(e steering.Epoch) bool { return e.Digest() == d })
	})
	if len(epochs) < 2 && r.moved != nil {
		r.moved, changed = nil, true
	}
	if len(r.closing) == 0 && r.clients != nil {
		r.clients, changed = nil, true
	}
	return changed
}

// unused reports whether no connection depends on an earlier epoch. A member whose datapath
// is dead has no connections, and one without a weight never had any.
func unused(e steering.Epoch, age, most time.Duration, dead []string, published map[string]needs) bool {
	switch {
	case age < freshFor:
		return false
	case age >= most+3*closingTime:
		return true
	}
	for _, m := range e.Members {
		if m.Weight == 0 || slices.Contains(dead, m.Name) {
			continue
		}
		needed, known := published[m.Name]
		if !known || !needed.Knows.after(e) || slices.Contains(needed.Epochs, e.Digest()) {
			return false
		}
	}
	return true
}

func (n *Node) deadMembers() []string {
	dead, _ := plan.DeadPeers(plan.Observed{Peers: n.o.Cluster.Peers(), Silent: n.silentPeers()})
	return dead
}

// findStragglers counts, outside the loop, the connections that depend on each epoch,
// publishes the result, and closes connections that are overdue.
func (n *Node) findStragglers(epochs []steering.Epoch) {
	r := &n.retention
	r.examining = true
	n.group.Go(func() {
		began := time.Now()
		stragglers, err := n.o.Datapath.Stragglers()
		took := time.Since(began)
		n.doUnlessStopped(func() {
			r.examining = false
			r.next = n.o.Now().Add(max(5*time.Second, 100*took)) // 1 % of the time
			if err != nil {
				n.log.Debug("count connections", "err", err)
				return // without a record, other nodes keep the epochs
			}
			n.publishNeeds(epochs, stragglers)
			r.drainMoved(stragglers, n.o.Now(), n.running.config.Drain.Timeout)
			n.closeOverdue(stragglers)
		})
	})
}

func (n *Node) publishNeeds(epochs []steering.Epoch, stragglers []Stragglers) {
	record := needs{Knows: mark{epochs[0].Counter, epochs[0].Origin}, Epochs: []uint64{}}
	now := n.o.Now()
	for _, e := range epochs[1:] {
		d := e.Digest()
		has := slices.ContainsFunc(stragglers, func(h Stragglers) bool { return h.Epoch == d })
		if has || now.Sub(n.replaced[d]) < freshFor {
			record.Epochs = append(record.Epochs, d)
		}
	}
	body, err := json.Marshal(record)
	if err == nil {
		err = n.o.Cluster.Publish(needsPart, body, false)
	}
	if err != nil {
		n.log.Warn("publish the epochs that this node needs", "err", err)
	}
}

// drainMoved drains the connections of epochs that were replaced a quarter of drain.timeout ago.
// A busy HTTP/2 connection gets its GOAWAY after another half, so its requests have the last
// quarter. The next examination is in time for both deadlines, even if the last one was slow.
func (r *retention) drainMoved(stragglers []Stragglers, now time.Time, timeout time.Duration) {
	r.moved = nil
	for _, h := range stragglers {
		since := r.replaced[h.Epoch]
		switch age := now.Sub(since); {
		case age < timeout/4:
			r.examineBy(since.Add(timeout / 4))
		case age < timeout:
			r.moved = append(r.moved, h.Clients...)
			r.examineBy(since.Add(timeout))
		}
	}
}

func (r *retention) examineBy(t time.Time) {
	if t.Before(r.next) {
		r.next = t
	}
}

// closeOverdue lets the workers close the connections of overdue epochs, and destroys the
// remaining ones after closingTime.
func (n *Node) closeOverdue(stragglers []Stragglers) {
	r, now := &n.retention, n.o.Now()
	var clients []netip.AddrPort
	for _, h := range stragglers {
		if now.Sub(r.replaced[h.Epoch]) < n.running.config.Drain.Timeout {
			continue
		}
		clients = append(clients, h.Clients...)
		since, known := r.closing[h.Epoch]
		switch {
		case !known:
			r.closing[h.Epoch] = now
			n.event(lb.Event{Kind: "epoch.overdue", Subject: fmt.Sprintf("%016x", h.Epoch), Reason: lb.Draining,
				Detail: fmt.Sprintf("%d connections still need the epoch after %s and are closed", h.Flows, n.running.config.Drain.Timeout)})
		case now.Sub(since) >= closingTime:
			n.group.Go(func() { n.destroy(h.Epoch) })
		}
	}
	r.clients = clients
	if len(r.closing) > 0 {
		r.next = now.Add(closingTime)
	}
}

func (n *Node) destroy(epoch uint64) {
	destroyed, err := n.o.Datapath.Destroy(epoch)
	if destroyed > 0 || err != nil {
		e := lb.Event{Kind: "epoch.connections-closed", Subject: fmt.Sprintf("%016x", epoch), Reason: lb.Draining, Detail: fmt.Sprintf("%d connections", destroyed)}
		if err != nil {
			e.Detail += ": " + err.Error()
		}
		n.event(e)
	}
}
