package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/ban"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

const (
	banTopic       = "ban" // topic for calls between nodes
	banCallsAtOnce = 32
	banEventEvery  = time.Minute // limits events for automatic bans, which would otherwise crowd out all other events

	// These are the shortest prefixes that can be banned, in bits. No network operator owns a larger block, so a
	// shorter prefix is a typing error.
	widestBan4, widestBan6 = 8, 16
)

// Ban adds or removes a ban on all nodes. It waits until each live node has either enforced the change or failed, and
// returns every node's result.
func (n *Node) Ban(ctx context.Context, c api.BanCommand, a api.ChangeOptions) (api.BanResult, error) {
	network, lasts, err := c.Parse()
	if err != nil {
		return api.BanResult{}, fail(Invalid, "", "%v", err)
	}
	if err := n.AwaitServing(ctx); err != nil {
		return api.BanResult{}, err
	}
	if err := checkMatch(a, n.Snapshot().Generation); err != nil {
		return api.BanResult{}, err
	}
	result := api.BanResult{Network: network}
	var change ban.Change
	if c.Remove {
		change, err = n.removeBan(network, a.By)
	} else {
		result.Until = n.opts.Now().Add(lasts).UTC().Truncate(time.Millisecond)
		change, err = n.addBan(&result, c.Reason, a.By)
	}
	if err != nil {
		return api.BanResult{}, err
	}
	result.Nodes = n.confirmBan(ctx, banRequest{network, c.Remove, change})
	// If the wait was cancelled, return errStopping, which makes the client retry. Do that only when adding a ban,
	// because a removal is not safe to repeat.
	if !c.Remove && errors.Is(ctx.Err(), context.Canceled) {
		return api.BanResult{}, errStopping
	}
	if why := n.Snapshot().WhyBlocked(network.Addr()); c.Remove && why != "" {
		result.Notes = []string{fmt.Sprintf("%s stays blocked: %s", network.Addr(), why)}
	}
	return result, nil
}

// addBan checks and adds the ban that r describes. It also sets r.Except to the allowed networks that overlap the ban.
func (n *Node) addBan(r *api.BanResult, reason, by string) (ban.Change, error) {
	s := n.Snapshot()
	if why := s.banned.exemptions().conflict(r.Network); why != "" {
		return nil, fail(Conflict, "ban other or smaller networks; `lbctl top clients` shows the addresses of clients behind a proxy",
			"%s cannot be banned: %s", r.Network, why)
	}
	if bits := r.Network.Bits(); bits < widestBan4 || r.Network.Addr().Is6() && bits < widestBan6 {
		return nil, fail(Conflict, "ban smaller networks, or add it to protect.block",
			"%s cannot be banned: a ban covers at most a /%d of IPv4, or a /%d of IPv6",
			r.Network, widestBan4, widestBan6)
	}
	change, err := n.bans.Add(r.Network, r.Until, reason, by)
	if err != nil {
		return nil, fail(Busy, "ban networks instead of single addresses, or put long lists into a file of protect.block", "%v", err)
	}
	r.Except = slices.DeleteFunc(slices.Clone(s.running.allowed), func(p netip.Prefix) bool { return !p.Overlaps(r.Network) })
	detail := fmt.Sprintf("until %s by %s", formatTime(r.Until), by)
	if reason != "" {
		detail += ": " + reason
	}
	n.event(terms.Event{Kind: "ban.added", Subject: r.Network.String(), Detail: detail})
	return change, nil
}

func (n *Node) removeBan(network netip.Prefix, by string) (ban.Change, error) {
	change, err := n.bans.Remove(network)
	if err != nil {
		hint := "`lbctl ban list` lists the bans"
		if why := n.Snapshot().WhyBlocked(network.Addr()); why != "" {
			hint = why
		}
		return nil, fail(NotFound, hint, "there is no ban of exactly %s", network)
	}
	n.event(terms.Event{Kind: "ban.removed", Subject: network.String(), Detail: "by " + by})
	return change, nil
}

// banRequest asks a node to enforce a ban command and to confirm that it has done so.
type banRequest struct {
	Network netip.Prefix `json:"network"`
	Remove  bool         `json:"remove,omitempty"`
	Change  ban.Change   `json:"change"`
}

// confirmBan returns each node's result for a ban command, starting with this node's result. The nodes are called
// directly, because gossip would send every confirmation to every node.
func (n *Node) confirmBan(ctx context.Context, r banRequest) []api.NodeResult {
	peers := []api.Peer{{Self: true, State: api.PeerAlive}}
	peers[0].Name = n.booted.Node.Name
	if n.opts.Calls != nil {
		peers = append(peers,
			slices.DeleteFunc(n.opts.Cluster.Roster(), func(p api.Peer) bool { return p.Self || p.State == api.PeerLeft })...)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*overrideTimeout)
	defer cancel()
	request, _ := json.Marshal(r) // these field types cannot fail to marshal
	all, turns := make([]api.NodeResult, len(peers)), make(chan struct{}, banCallsAtOnce)
	var calls sync.WaitGroup
	for i, p := range peers {
		all[i] = (api.NodeResult{Node: p.Name, State: api.BanDone})
		if p.State != api.PeerAlive {
			all[i].State, all[i].Detail = api.BanUnreachable, "the node applies the change when it is reachable again"
			continue
		}
		turns <- struct{}{}
		calls.Go(func() {
			defer func() { <-turns }()
			var err error
			if p.Self {
				err = n.enforceBan(ctx, r)
			} else {
				_, err = n.opts.Calls.Call(ctx, p.Name, banTopic, request)
			}
			if err != nil {
				all[i].State, all[i].Detail = api.BanFailed, strings.TrimPrefix(err.Error(), "node "+p.Name+": ")
			}
		})
	}
	calls.Wait()
	return all
}

// replyBan handles a peer's call on banTopic.
func (n *Node) replyBan(request []byte) ([]byte, error) {
	var r banRequest
	if err := json.Unmarshal(request, &r); err != nil {
		return nil, fmt.Errorf("read the ban: %w", err)
	}
	return nil, n.enforceBan(context.Background(), r)
}

// enforceBan accepts a ban change and waits until the workers and the fast path enforce the change.
func (n *Node) enforceBan(ctx context.Context, r banRequest) error {
	if err := n.bans.Accept(r.Change); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, overrideTimeout)
	defer cancel()
	if err := n.AwaitServing(ctx); err != nil {
		return err
	}
	if err := n.Turn(); err != nil {
		return err
	}
	if why := n.Snapshot().banned.exemptions().conflict(r.Network); why != "" && !r.Remove {
		return errors.New("the ban is inactive there: " + why)
	}
	lacking := n.opts.Supervisor.AwaitState(ctx)
	if !n.awaitSteering(ctx) {
		lacking = append(lacking, "the fast path")
	}
	if lacking != nil {
		return fmt.Errorf("not yet in force in %s", words.SomeOf(lacking))
	}
	return nil
}

// runRules applies the automatic ban rules to the workers' reports until ctx ends.
func (n *Node) runRules(ctx context.Context) {
	var lastEvent time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case report := <-n.opts.BanReports:
			exempt := n.Snapshot().banned.exemptions
			added := n.bans.Judge(report, func(network netip.Prefix) bool { return exempt().conflict(network) != "" })
			if now := n.opts.Now(); len(added) > 0 && now.Sub(lastEvent) >= banEventEvery {
				lastEvent = now
				n.event(automaticBanEvent(added[0]))
			}
		}
	}
}

func automaticBanEvent(b api.Ban) terms.Event {
	e := terms.Event{
		Kind: "ban.added", Subject: b.Network.String(),
		Detail: fmt.Sprintf("until %s by rule %s: %s", formatTime(b.Until), b.Rule, b.Reason),
	}
	if b.Inactive != "" {
		e.Kind = "ban.dry-run"
	}
	return e
}
