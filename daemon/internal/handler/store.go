package handler

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

// Voters manages the members of the embedded store. etcdmember.Manager implements it.
type Voters interface {
	Recover(context.Context) (source string, err error)
	Release(context.Context) error
}

// RecoverStore replaces a store that has lost its quorum.
func (c adminHandler) RecoverStore(ctx context.Context, _ api.ChangeOptions) (admin.Recovery, error) {
	if c.parts.Voters == nil {
		return admin.Recovery{}, &admin.Error{Status: http.StatusNotFound, Code: admin.CodeNotFound,
			Detail: "this node has no embedded store: it is in no cluster, or cluster.store selects an existing etcd"}
	}
	source, err := c.parts.Voters.Recover(ctx)
	switch {
	case errors.Is(err, api.ErrNoStore):
		return admin.Recovery{}, &admin.Error{Status: http.StatusNotFound, Code: admin.CodeNotFound, Detail: err.Error()}
	case err != nil:
		return admin.Recovery{}, &admin.Error{Status: http.StatusConflict, Code: admin.CodeConflict, Detail: err.Error()}
	}
	return admin.Recovery{Incarnation: c.parts.Store().Incarnation, Source: source}, nil
}

// releaseVote waits until the store no longer needs this node, so that the operator can switch the node off.
func (c adminHandler) releaseVote(ctx context.Context) error {
	if c.parts.Voters == nil {
		return nil
	}
	if err := c.parts.Voters.Release(ctx); err != nil {
		return &admin.Error{Status: http.StatusServiceUnavailable, Code: admin.CodeBusy,
			Detail: fmt.Sprintf("the node drains, but the store may still need it: %v", err),
			Hint:   "repeat the command; `lbctl status` lists the voters"}
	}
	return nil
}

// store returns the state of the store, or nil if there is none.
func (c adminHandler) store() *api.StoreStatus {
	if c.parts.Store == nil {
		return nil
	}
	if s := c.parts.Store(); s.Incarnation > 0 {
		return &s
	}
	return nil
}

// addStore adds the store to a status. As long as the quorum lasts, a voter that is down causes only a note, because
// the voter may be down for maintenance.
func addStore(out *admin.Status, s *api.StoreStatus) {
	out.Store = s
	if s == nil {
		return
	}
	var up, down []string
	for _, m := range s.Members {
		if !m.Learner && !m.Alive {
			down = append(down, m.Node)
		} else if !m.Learner {
			up = append(up, m.Node)
		}
	}
	p := api.Problem{Subject: api.SubjectStore, Kind: "quorum", Text: "has no quorum, so edits fail; traffic is not affected: " + s.Error}
	switch names := strings.Join(down, ", "); {
	case s.Quorum && down != nil:
		out.Notes = append(out.Notes[:len(out.Notes):len(out.Notes)], "the store has a quorum without its voters on "+names)
	case s.Quorum:
	case s.External:
		p.Do = "check the etcd in cluster.store, and the network path to it"
	case down != nil && up != nil && allRunning(down, out.Nodes):
		p.Do = "if " + names + " was replaced or has lost its data_dir, run `lbctl cluster recover` on " + up[0] +
			"; otherwise open the TCP ports " + s.Ports + " between the nodes"
	case down != nil:
		p.Do = "start or reconnect " + names + "; if they are lost for good, run `lbctl cluster recover` on a remaining voter"
	default:
		p.Do = "open the TCP ports " + s.Ports + " between the nodes"
	}
	if !s.Quorum {
		out.Problems = append(out.Problems, p)
	}
	if _, voters := s.Voters(); s.Missing > 0 {
		out.Problems = append(out.Problems, api.Problem{Subject: api.SubjectStore,
			Text: fmt.Sprintf("has %d of %d voters, so losing one would stop edits", voters, voters+s.Missing),
			Do:   "run `lbctl status` on the nodes without a vote, and open the TCP ports " + s.Ports + " between the nodes"})
	}
	if s.Local != "" {
		local := api.Problem{Subject: api.SubjectStore, Text: "cannot use this node as a voter: " + s.Local,
			Do: "fix the cause; the node then joins by itself"}
		if !s.Quorum {
			local.PartOf = []api.Subject{api.SubjectStore}
		}
		out.Problems = append(out.Problems, local)
	}
}

// allRunning reports whether all named nodes take part in gossip, so that it would not help to start them.
func allRunning(names []string, nodes []admin.Node) bool {
	for _, name := range names {
		i := slices.IndexFunc(nodes, func(n admin.Node) bool { return n.Name == name })
		if i < 0 || nodes[i].State == string(api.PeerLeft) || api.PeerState(nodes[i].State).Unreachable() {
			return false
		}
	}
	return true
}

func storeSamples(s *api.StoreStatus) []stats.Sample {
	if s == nil {
		return nil
	}
	gauge := func(name stats.Metric, v int, labels ...string) stats.Sample {
		return stats.Sample{Name: name, Labels: labels, Gauge: true, Value: float64(v)}
	}
	all := []stats.Sample{gauge("lbd_store_quorum", count([]bool{s.Quorum})), gauge("lbd_store_incarnation", int(s.Incarnation))}
	if s.External {
		return all
	}
	alive, voters := s.Voters()
	return append(all, gauge("lbd_store_voters", alive, "state", "up"), gauge("lbd_store_voters", voters-alive, "state", "down"))
}
