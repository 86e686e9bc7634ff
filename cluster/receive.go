package cluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

// NotifyMsg receives a message from a peer. The sender is known to have the cluster key.
func (g *gossiper) NotifyMsg(message []byte) {
	if len(message) == 0 {
		return
	}
	var err error
	switch body := message[1:]; message[0] {
	case kindAnnounce:
		err = g.receiveAnnouncement(body)
	case kindEpochRequest:
		err = g.receiveEpochRequest(body)
	case kindEpochs:
		err = g.receiveEpochs(body)
	case kindList:
		err = g.receiveList(body)
	case kindChallenge:
		signal(g.dirty)
	case kindRecords:
		err = g.receiveRecords(body)
	case kindRecordID:
		err = g.receiveRecordID(body)
	case kindRecordRequest:
		err = g.receiveRecordRequest(body)
	case kindDigest:
		err = g.receiveDigest(body)
	case kindRecordIDs:
		err = g.receiveRecordIDs(body)
	case kindGoodBye:
		err = g.receiveGoodBye(body)
	case kindCall, kindReply:
		err = g.cluster.receiveCall(message[0], body)
	case kindDoubt, kindObjection:
		err = g.cluster.receiveDoubt(message[0], body)
	case kindDepartures:
		err = g.receiveDepartures(body)
	default:
		g.cluster.count.unknown.Add(1) // a newer version may have added the kind
	}
	if err != nil {
		g.countError(err)
	}
}

// countError counts a rejected message under the counter for its error.
func (g *gossiper) countError(err error) {
	n := &g.cluster.count
	switch {
	case errors.Is(err, errReplayed):
		n.replayed.Add(1) // raise no event, because it is normal for gossip to repeat messages
	case errors.Is(err, errForged):
		g.cluster.eventSometimes(n.forged.Add(1), "gossip.rejected", "forged", err.Error())
	case errors.Is(err, errVersion):
		g.cluster.eventSometimes(n.malformed.Add(1), "gossip.rejected", "incompatible version", err.Error())
	case errors.Is(err, errOversized):
		g.cluster.eventSometimes(n.oversized.Add(1), "gossip.rejected", "oversized", err.Error())
	default:
		g.cluster.eventSometimes(n.malformed.Add(1), "gossip.rejected", "malformed", err.Error())
	}
}

// receiveRecords receives records, one per line.
func (g *gossiper) receiveRecords(body []byte) error {
	var errs []error
	relay := !g.isLarge() || bytes.Count(body, []byte{'\n'}) < maxRelayed
	for line := range bytes.SplitSeq(body, []byte{'\n'}) {
		s, err := parseRecord(line)
		if err == nil {
			err = g.cluster.receiveRecord(s, relay)
		}
		if err != nil {
			errs = append(errs, err)
		}
	}
	return worst(errs)
}

// worst returns the first error that is not a replay, or else the first replay.
func worst(errs []error) error {
	i := slices.IndexFunc(errs, func(err error) bool { return !errors.Is(err, errReplayed) })
	switch {
	case len(errs) == 0:
		return nil
	case i < 0:
		return errs[0]
	}
	return errs[i]
}

func (g *gossiper) receiveRecordID(body []byte) error {
	var n recordID
	if err := json.Unmarshal(body, &n); err != nil {
		return fmt.Errorf("read a record id: %w", err)
	}
	g.requestRecords([]recordID{n}, n.Holder)
	return nil
}

func (g *gossiper) receiveDigest(body []byte) error {
	var s digest
	if err := json.Unmarshal(body, &s); err != nil {
		return fmt.Errorf("read a digest: %w", err)
	}
	if n, to, differs := g.cluster.compare(s); differs {
		g.post(outboundMessage{to.Name, to.gossip, encode(kindRecordIDs, n)})
	}
	return nil
}

func (g *gossiper) receiveRecordIDs(body []byte) error {
	var n recordIDs
	if err := json.Unmarshal(body, &n); err != nil {
		return fmt.Errorf("read record ids: %w", err)
	}
	g.requestRecords(n.Records, n.From)
	return nil
}

// requestRecords asks holder for the offered records that this node lacks.
func (g *gossiper) requestRecords(offered []recordID, holder string) {
	if w, from, ok := g.cluster.missingRecords(offered, holder); ok {
		g.post(outboundMessage{from.Name, from.gossip, encode(kindRecordRequest, w)})
	}
}

func (g *gossiper) receiveRecordRequest(body []byte) error {
	var w recordRequest
	if err := json.Unmarshal(body, &w); err != nil {
		return fmt.Errorf("read a request: %w", err)
	}
	if texts, to, ok := g.cluster.recordsFor(w); ok {
		g.post(outboundMessage{to.Name, to.gossip, append([]byte{kindRecords}, bytes.Join(texts, []byte{'\n'})...)})
	}
	return nil
}

// receiveAnnouncement requests an announced epoch that this node lacks.
func (g *gossiper) receiveAnnouncement(body []byte) error {
	var a announcement
	if err := json.Unmarshal(body, &a); err != nil {
		return fmt.Errorf("read announcement: %w", err)
	}
	q, holder, lacking := g.cluster.epochRequest(a)
	if lacking {
		g.post(outboundMessage{holder.Name, holder.gossip, encode(kindEpochRequest, q)})
	}
	return nil
}

func (g *gossiper) receiveEpochRequest(body []byte) error {
	q, err := decodeEpochRequest(body)
	if err != nil {
		return err
	}
	if epochs, from, known := g.cluster.epochsFor(q); known && len(epochs) > 0 {
		g.post(outboundMessage{from.Name, from.gossip, encode(kindEpochs, epochs)})
	}
	return nil
}

func (g *gossiper) receiveEpochs(body []byte) error {
	epochs, err := decodeEpochs(body)
	if err != nil {
		return err
	}
	epochs, err = g.cluster.withoutForged(epochs)
	g.cluster.learn(epochs)
	return err
}

func (g *gossiper) receiveList(body []byte) error {
	l, err := decodeList(body)
	if err != nil {
		return err
	}
	l.Epochs, err = g.cluster.withoutForged(l.Epochs)
	g.cluster.adopt(l)
	g.cluster.learn(l.Epochs)
	g.cluster.learnDepartures(l.Left)
	g.requestRecords(l.Records, l.From)
	return err
}

func (g *gossiper) receiveDepartures(body []byte) error {
	var all []departure
	if err := json.Unmarshal(body, &all); err != nil {
		return fmt.Errorf("read departures: %w", err)
	}
	g.cluster.learnDepartures(all)
	return nil
}

// receiveGoodBye records that a member is leaving, so that the member does not count as dead when memberlist reports it
// gone.
func (g *gossiper) receiveGoodBye(body []byte) error {
	var b goodBye
	if err := json.Unmarshal(body, &b); err != nil {
		return fmt.Errorf("read an announced departure: %w", err)
	}
	c := g.cluster
	c.mu.Lock()
	p, known := c.view.peers[b.Member]
	c.mu.Unlock()
	var a signedMetadata
	if err := json.Unmarshal(b.Meta, &a); err != nil || !known || len(a.Key) == 0 {
		return fmt.Errorf("the departure of %q: %w", b.Member, errForged)
	}
	if err := c.verifyMetadata(b.Member, p.gossip, b.Meta); err != nil {
		return err
	}
	if a.Leaving {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.departures[b.Member] = a.Seq
	}
	return nil
}

// leaves reports whether a node has announced that it is leaving the cluster. If newer metadata shows that the node has
// come back, the result is false.
func (c *Cluster) leaves(name string, a signedMetadata) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	seq, bade := c.departures[name]
	if bade && a.Seq > seq && !a.Leaving {
		delete(c.departures, name)
		return false
	}
	return bade || a.Leaving
}
