package cluster

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/cirque-lb/lb/internal/steering"
)

const (
	sendersAtOnce  = 4    // concurrent messages by TCP
	sendQueue      = 256  // messages that wait for a sender
	broadcastQueue = 1024 // messages that wait for UDP gossip
	pushPeers      = 16   // peers that receive a new epoch at once; the others request it after the announcement
)

// outboundMessage is a message to one peer. It travels by TCP, unless it is passed to sendDatagram.
type outboundMessage struct {
	to   string // name of the peer
	at   netip.AddrPort
	body []byte
}

// publishEpoch sends a new epoch to a few peers, and an announcement to all.
func (g *gossiper) publishEpoch(e steering.Epoch, peers map[string]peer) {
	body, n := encode(kindEpochs, []steering.Epoch{e}), 0
	for _, p := range peers {
		if p.alive() && n < pushPeers {
			g.post(outboundMessage{p.Name, p.gossip, body})
			n++
		}
	}
	g.announce(e)
}

// welcomeBack announces the current epoch to a peer that seemed dead and is now alive again. If the peer came back
// through UDP gossip, the two nodes have not exchanged epochs, and may disagree on them. In a large cluster, the
// announcement is sent only if the current epoch omits the peer.
func (g *gossiper) welcomeBack(p peer, current steering.Epoch) {
	if _, listed := find(current.Members, p.Name); current.Counter > 0 && !(listed && g.isLarge()) {
		g.post(outboundMessage{p.Name, p.gossip, encode(kindAnnounce, announce(current, g.name))})
	}
}

// announce tells all peers that they can fetch epoch e from this node.
func (g *gossiper) announce(e steering.Epoch) {
	g.queue.QueueBroadcast(uniqueBroadcast(encode(kindAnnounce, announce(e, g.name))))
	g.queue.Prune(broadcastQueue)
}

// publishRecord sends a small record in full, and only announces a larger record. The message replaces any older
// version that is still queued.
func (g *gossiper) publishRecord(s record) {
	if s.Lazy && g.isLarge() {
		return
	}
	body := append([]byte{kindRecords}, s.raw...)
	if len(s.raw) > smallRecord {
		body = encode(kindRecordID, recordID{s.Member, s.Name, s.Seq, g.name})
	}
	g.queue.QueueBroadcast(namedBroadcast{s.Member + "\x00" + s.Name, body})
	g.queue.Prune(broadcastQueue)
}

// namedBroadcast is a broadcast that replaces an older one with the same name.
type namedBroadcast struct {
	name string
	body []byte
}

func (n namedBroadcast) Invalidates(memberlist.Broadcast) bool { return false } // memberlist compares the names
func (n namedBroadcast) Name() string                          { return n.name }
func (n namedBroadcast) Message() []byte                       { return n.body }
func (namedBroadcast) Finished()                               {}

// uniqueBroadcast is a broadcast that no later one replaces (memberlist.UniqueBroadcast).
type uniqueBroadcast []byte

func (uniqueBroadcast) Invalidates(memberlist.Broadcast) bool { return false }
func (r uniqueBroadcast) Message() []byte                     { return r }
func (uniqueBroadcast) Finished()                             {}
func (uniqueBroadcast) UniqueBroadcast()                      {}

func (g *gossiper) post(l outboundMessage) {
	select {
	case g.send <- l:
	default:
		g.cluster.count.dropped.Add(1)
	}
}

// runSend sends the queued messages. A failed message is not retried, because the peer will request the content after
// the announcement, or receive it with a push/pull.
func (g *gossiper) runSend(ctx context.Context) {
	var senders sync.WaitGroup
	for range sendersAtOnce {
		senders.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case l := <-g.send:
					_ = g.deliver(l)
				}
			}
		})
	}
	senders.Wait()
}

func (g *gossiper) deliver(l outboundMessage) error {
	to := &memberlist.Node{Name: l.to, Addr: l.at.Addr().AsSlice(), Port: l.at.Port()}
	err := g.list.SendReliable(to, l.body)
	if err != nil {
		g.cluster.options.Log.Debug("message not delivered", "to", l.to, "at", l.at, "error", err)
	}
	return err
}

// runMetadata sends the metadata of this node after every change.
func (g *gossiper) runMetadata(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.dirty:
			// A failure needs no retry, because the next push/pull carries the metadata anyway.
			if err := g.sendMetadata(); err != nil {
				g.cluster.options.Log.Debug("metadata not yet gossiped", "error", err)
			}
		}
	}
}

// sendMetadata gossips this node's metadata, and waits until the metadata has been sent. Calls are serialised by a
// lock. Without the lock, a second call would replace the first call's queued message, and the first call would return
// before anything was sent.
func (g *gossiper) sendMetadata() error {
	g.metadataMu.Lock()
	defer g.metadataMu.Unlock()
	return g.list.UpdateNode(g.sendTimeout)
}

// runCompare periodically sends the challenges that are due, and sends the digest of all records to a random peer.
func (g *gossiper) runCompare(ctx context.Context) {
	every := time.NewTicker(g.compareEvery)
	defer every.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-every.C:
		}
		for _, l := range g.cluster.dueChallenges() {
			g.post(l)
		}
		if s, p, ok := g.cluster.digestNow(); ok {
			g.sendDatagram(outboundMessage{p.Name, p.gossip, encode(kindDigest, s)})
		}
	}
}

// sendDatagram sends a small message by UDP, without waiting for the peer.
func (g *gossiper) sendDatagram(l outboundMessage) {
	select {
	case <-g.started:
	default:
		return
		// Drop this reply, because memberlist is still starting. The peer will ask again.
	}
	if err := g.list.SendToAddress(memberlist.Address{Name: l.to, Addr: l.at.String()}, l.body); err != nil {
		g.cluster.options.Log.Debug("datagram not sent", "to", l.to, "error", err)
	}
}
