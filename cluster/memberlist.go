package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// timing sets the speed of gossip. Tests use shorter intervals than production.
type timing struct {
	// suspicion is how long memberlist waits before it declares a suspected node dead, in probe intervals. The wait
	// grows with the cluster, and doubles at 100 nodes. The value 0 selects memberlist's default.
	suspicion int

	probe, probeTimeout, gossip, pushPull, stream, redial, reclaim time.Duration
}

// production is the timing used outside tests. With it, a cluster of three nodes detects a dead supervisor within seven
// probe intervals, or about 2 s. It takes up to three intervals until the dead node is probed, and one more until the
// probe fails. The node is then a suspect, and gets three intervals to respond.
//
// If only one node suspects it, that last wait is six times as long. This keeps a slow node from declaring healthy
// nodes dead.
//
// The probe timeout is less than half the interval, which leaves time for indirect probes through other peers.
var production = timing{
	suspicion: 3, probe: 250 * time.Millisecond, probeTimeout: 100 * time.Millisecond,
	gossip: 100 * time.Millisecond, pushPull: 10 * time.Second,
	stream: 2 * time.Second, redial: time.Second, reclaim: 10 * time.Second,
}

// wrapTransport lets tests intercept the traffic of a node.
type wrapTransport func(memberlist.NodeAwareTransport) memberlist.NodeAwareTransport

// gossiper passes messages between a Cluster and memberlist. It also implements memberlist's delegate interfaces.
// memberlist holds locks while it calls the delegate methods, so they must never call back into memberlist.
type gossiper struct {
	cluster *Cluster
	name    string // this node's name
	list    *memberlist.Memberlist
	queue   *memberlist.TransmitLimitedQueue
	keyring *memberlist.Keyring // nil if gossip is not encrypted
	address netip.AddrPort
	opened  time.Time

	started    chan struct{} // closed once memberlist is running and g.list is set
	dirty      chan struct{} // signals that this node's metadata has changed
	metadataMu sync.Mutex
	send       chan outboundMessage
	nodes      atomic.Int32 // number of live nodes; determines how often a broadcast is retransmitted

	sendTimeout  time.Duration // how long to wait for changed metadata to be sent
	compareEvery time.Duration
}

// openGossip opens the sockets and starts memberlist. Peers may connect before openGossip returns, so it first
// initialises all state that their messages use.
func (c *Cluster) openGossip(t timing, wrap wrapTransport) error {
	o := c.options
	g := &gossiper{
		cluster: c, name: o.Self.Name, opened: time.Now(), started: make(chan struct{}),
		dirty: make(chan struct{}, 1), send: make(chan outboundMessage, sendQueue),
		sendTimeout: max(10*t.gossip, time.Second), compareEvery: 10 * t.gossip,
	}
	g.nodes.Store(1)
	g.queue = &memberlist.TransmitLimitedQueue{RetransmitMult: 4, NumNodes: func() int { return int(g.nodes.Load()) }}
	logger := log.New(&rejectionLog{cluster: c}, "", 0)
	transport, port, err := o.open()
	if err != nil {
		return err
	}
	g.address = o.advertised(port)
	config := g.config(o, t)
	config.Logger = logger
	config.Transport = transport
	switch {
	case wrap != nil:
		config.Transport = wrap(transport)
	case o.Reaches != nil:
		config.Transport = &cutTransport{transport, o.Reaches}
	}
	c.gossip = g
	g.list, err = memberlist.Create(config)
	if err != nil {
		return errors.Join(err, transport.Shutdown())
	}
	close(g.started)
	return nil
}

// open binds the sockets, or returns the transport of a test.
func (o Options) open() (memberlist.NodeAwareTransport, int, error) {
	if o.Transport != nil {
		return o.Transport, int(o.Bind.Port()), nil
	}
	return listen(o.Bind)
}

// advertised returns the address that peers dial if the node listens on port.
func (o Options) advertised(port int) netip.AddrPort {
	address, at := o.Bind.Addr(), uint16(port)
	if address.IsUnspecified() {
		address = o.Self.Address
	}
	if a := o.Advertise; a.IsValid() {
		address = a.Addr()
		if a.Port() != 0 {
			at = a.Port()
		}
	}
	return netip.AddrPortFrom(address, at)
}

func (g *gossiper) config(o Options, t timing) *memberlist.Config {
	m := memberlist.DefaultLANConfig()
	m.Name, m.Label = g.name, o.Name
	m.BindAddr, m.BindPort = o.Bind.Addr().String(), int(o.Bind.Port())
	m.AdvertiseAddr, m.AdvertisePort = g.address.Addr().String(), int(g.address.Port())
	m.ProbeInterval, m.ProbeTimeout = t.probe, t.probeTimeout
	m.GossipInterval, m.PushPullInterval, m.TCPTimeout = t.gossip, t.pushPull, t.stream
	m.DeadNodeReclaimTime = t.reclaim
	if t.suspicion > 0 {
		m.SuspicionMult = t.suspicion
	}
	m.EnableCompression = false // the messages are small, and without compression there are no decompression bombs
	m.Delegate, m.Events, m.Conflict, m.Alive = g, g, g, g
	// Tell memberlist which protocol version this node speaks, and which versions it accepts. If any two nodes are
	// incompatible, memberlist rejects the join before it merges any state.
	m.DelegateProtocolVersion, m.DelegateProtocolMin, m.DelegateProtocolMax = oldestVersion, oldestVersion, protocolVersion
	if len(o.Keys) > 0 {
		var keys [][]byte
		for _, k := range o.Keys {
			keys = append(keys, bytes.Clone(k[:]))
		}
		m.Keyring, _ = memberlist.NewKeyring(keys, keys[0]) // the only error is a wrong key length, which ParseKeys excludes
		g.keyring = m.Keyring
	}
	return m
}

// join exchanges the full state with the node at address.
func (g *gossiper) join(address string) error {
	_, err := g.list.Join([]string{address})
	if err == nil {
		return nil
	}
	text := strings.TrimSpace(err.Error()) // "1 error occurred:\n\t* failed to join ADDRESS: …"
	_, reason, found := strings.Cut(text, address+": ")
	if !found {
		reason = text
	}
	if strings.HasSuffix(reason, "EOF") || strings.Contains(reason, "reset by peer") {
		return fmt.Errorf("join %s: the node closed the connection; check that both have the same cluster name and key", address)
	}
	return fmt.Errorf("join %s: %s", address, reason)
}

// leave sends the last epochs to the peers, then announces the departure.
func (g *gossiper) leave(ctx context.Context) error {
	last := encode(kindGoodBye, goodBye{g.name, g.NodeMeta(memberlist.MetaMaxSize)})
	g.cluster.mu.Lock()
	body := encode(kindEpochs, g.cluster.view.epochs)
	var letters []outboundMessage
	for _, p := range g.cluster.view.peers {
		if p.alive() {
			letters = append(letters, outboundMessage{p.Name, p.gossip, last}, outboundMessage{p.Name, p.gossip, body})
		}
	}
	g.cluster.mu.Unlock()
	left := make(chan error, 1)
	go func() { left <- g.sayGoodBye(ctx, letters) }()
	select {
	case err := <-left:
		return err
	case <-ctx.Done():
		return ctx.Err() // sayGoodBye continues in the background until its own timeout
	}
}

func (g *gossiper) sayGoodBye(ctx context.Context, letters []outboundMessage) error {
	for _, l := range letters {
		if ctx.Err() == nil {
			_ = g.deliver(l) // deliver logs the error
		}
	}
	if err := g.sendMetadata(); err != nil { // the metadata tells peers that this node left rather than died
		return err
	}
	return g.list.Leave(2 * time.Second)
}

func (g *gossiper) close() error { return g.list.Shutdown() }
