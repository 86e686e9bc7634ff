package handler

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l4"
)

// statusOf converts a node's state to the status that the admin API returns.
func statusOf(r reading, packets []stats.Sample) admin.Status {
	s, stats, reports, backends := r.snapshot, r.counters, r.reports, r.backends
	out := admin.Status{
		Node: s.Name, Version: s.Version, Started: s.Started, State: stateOf(s), Withdrawn: s.Readiness.Withdrawn,
		Generation: s.Generation.String(), Since: s.Since, Trial: s.Trial, Owner: string(s.Owner), File: s.File,
		Fastpath: fastpathOf(s), Connections: stats.Connections, Requests: stats.Requests, DrainCuts: s.Cuts[state.NodeDrain],
		Listeners: listenersOf(s, stats.Samples), Pools: poolsOf(s, backends), Sources: sourcesOf(s),
		Workers: append([]api.Worker{}, s.Workers...), Drains: stats.Drains, Nodes: nodesOf(s, stats),
		VIPs: append([]steering.Reach{}, s.Reach...), Problems: append([]api.Problem{}, s.Problems...), Notes: s.Notes,
	}
	out.Services = servicesOf(s, out.Pools, packets)
	if !s.SharedGeneration.IsZero() {
		out.SharedGeneration = s.SharedGeneration.String()
	}
	out.Problems = append(out.Problems, backendProblems(s.Config, out.Pools, withoutRecovering(backends, reports))...)
	out.Problems = append(out.Problems, primaryProblems(s.Config, backends)...)
	out.Problems = append(out.Problems, probeProblems(reports)...)
	addPaths(&out, backends, reports)
	out.Notes = append(slices.Clip(out.Notes), unknownHeaderNotes(stats.Samples)...)
	if out.Notes == nil {
		out.Notes = []string{}
	}
	return out
}

func stateOf(s *node.Snapshot) string {
	switch {
	case !s.Serving:
		return "starting"
	case s.Drain.Empty:
		return "empty"
	case s.Drain.Draining:
		return "draining"
	case s.ConfigStatuses[s.Name].Witness:
		return "witness"
	case !s.Ready:
		return "not ready"
	}
	return "serving"
}

func fastpathOf(s *node.Snapshot) admin.Fastpath {
	f := admin.Fastpath{
		Wanted: string(s.Config.Fastpath.Mode), Mode: s.Fastpath.Mode, Interfaces: s.Fastpath.Interfaces,
		Reason: s.Fastpath.Reason, View: steering.View(s.Epochs),
	}
	if len(s.Epochs) > 0 {
		f.Epoch = fmt.Sprintf("%d@%s", s.Epochs[0].Counter, s.Epochs[0].Origin)
	}
	return f
}

func listenersOf(s *node.Snapshot, samples []stats.Sample) []admin.Listener {
	requests := sumBy(samples, stats.MetricRequests, "listener")
	connections := sumBy(samples, stats.MetricConnections, "listener")
	all := make([]admin.Listener, 0, len(s.Config.Listeners))
	for _, l := range s.Config.Listeners {
		a := admin.Listener{
			Name: l.Name, Bind: l.Bind.String(), Protocol: string(l.Protocol), Scope: "local",
			Requests: requests[l.Name], Connections: connections[l.Name], DrainCuts: s.Cuts[l.Name],
		}
		if slices.Contains(s.VIPs, steering.VIP{Addr: l.Bind.Addr(), Port: l.Bind.Port(), Protocol: terms.TCP}) {
			a.Scope = "vip"
		}
		for _, b := range s.Sockets {
			if b.Bind == l.Bind {
				a.Slots, a.Live, a.Congestion = len(b.Live), count(b.Live), b.Congestion
			}
		}
		_, a.Drain = s.ListenerDrain(l.Name)
		all = append(all, a)
	}
	// A listener that was removed during its drain is listed for as long as a waiting command has something to learn.
	for _, name := range slices.Sorted(maps.Keys(s.Overrides.Listeners)) {
		if _, drain := s.ListenerDrain(name); s.Config.Listener(name) == nil && (drain != "closed" || s.Cuts[name] != stats.Cuts{}) {
			all = append(all, admin.Listener{
				Name: name, Scope: "local", Requests: requests[name], Connections: connections[name], Drain: drain, DrainCuts: s.Cuts[name],
			})
		}
	}
	return all
}

// Drains asks the workers for nothing but their connections.
func (c adminHandler) Drains(context.Context) (admin.Drains, error) {
	s, loads := c.parts.Node.Snapshot(), c.parts.Node.Loads(stats.BusyLoads)
	d := admin.Drains{
		Node: s.Name, State: stateOf(s), Connections: loads.Connections, DrainCuts: s.Cuts[state.NodeDrain], Listeners: []admin.ListenerDrain{},
	}
	for _, l := range listenersOf(s, loads.Samples) {
		d.Listeners = append(d.Listeners,
			admin.ListenerDrain{Name: l.Name, Bind: l.Bind, Connections: l.Connections, Drain: l.Drain, DrainCuts: l.DrainCuts})
	}
	return d, nil
}

func count(live []bool) int {
	n := 0
	for _, l := range live {
		if l {
			n++
		}
	}
	return n
}

// sumBy adds up a metric by the value of one of its labels.
func sumBy(samples []stats.Sample, name stats.Metric, label string) map[string]float64 {
	sums := map[string]float64{}
	for _, s := range samples {
		if s.Name != name {
			continue
		}
		for i := 0; i+1 < len(s.Labels); i += 2 {
			if s.Labels[i] == label {
				sums[s.Labels[i+1]] += s.Value
			}
		}
	}
	return sums
}

func routesOf(c *config.Config, canaries map[string]float64, counted stats.Breakdown) []admin.Route {
	classes := map[string]map[string]float64{}
	for _, s := range counted.Series {
		classes[s.Name] = classesOf(s)
	}
	all := make([]admin.Route, 0, len(c.Routes))
	for i, r := range c.Routes {
		label := r.Label()
		all = append(all,
			admin.Route{Index: i + 1, Label: label, Name: r.Name, Line: r.Line, File: r.File, Match: config.MatchText(r.Match),
				Hosts: r.Match.Host, Filters: filterNames(r.Filters), Target: targetText(r, canaries), Classes: classes[label]})
	}
	return all
}

func filterNames(filters []config.FilterSpec) []string {
	var names []string
	for _, f := range filters {
		names = append(names, f.Name)
	}
	return names
}

// targetText describes a route's action, such as "pool web" or "redirect 301". canaries holds each canary's current
// share of the requests, by Promote.ID.
func targetText(r *config.Route, canaries map[string]float64) string {
	if p := r.Promote; p != nil {
		if share, ok := canaries[p.ID]; ok {
			return fmt.Sprintf("split %s:%.4g%% %s:%.4g%%", p.Stable, 100*(1-share), p.Canary, 100*share)
		}
	}
	switch {
	case r.Redirect != nil:
		return fmt.Sprintf("redirect %d", r.Redirect.Status)
	case r.Respond != nil:
		return fmt.Sprintf("respond %d", r.Respond.Status)
	case r.Files != nil && r.HasPool():
		return "files " + r.Files.Folder + ", then " + targetText(&config.Route{Pool: r.Pool, Split: r.Split}, nil)
	case r.Files != nil:
		return "files " + r.Files.Folder
	case r.OnlyPicks():
		return "program"
	case len(r.Split) > 0:
		parts := []string{"split"}
		for _, w := range r.Split {
			parts = append(parts, fmt.Sprintf("%s:%d", w.Pool, w.Weight))
			if when := r.Prefer[w.Pool]; when != nil {
				parts = append(parts, "(preferred "+config.ConditionsText(&config.FilterConditions{When: when})+")")
			}
		}
		return strings.Join(parts, " ")
	}
	return "pool " + r.Pool
}

// servicesOf lists the L4 services with the number of usable backends.
func servicesOf(s *node.Snapshot, pools []admin.Pool, packets []stats.Sample) []admin.Service {
	c := s.Config
	all := make([]admin.Service, 0, len(c.Services))
	for _, v := range c.Services {
		one := admin.Service{
			Name: v.Name, Bind: v.Bind.String(), Protocol: v.Protocol, Forward: v.Forward, Affinity: v.Affinity, Pool: v.Pool,
		}
		for _, p := range pools {
			if p.Name == v.Pool {
				one.Backends, one.Usable = p.Backends, p.Usable
			}
		}
		one.Members = membersOf(v.Name, packets)
		for _, m := range one.Members {
			one.Packets, one.Bytes, one.Connections = one.Packets+m.Packets, one.Bytes+m.Bytes, one.Connections+m.Connections
			one.Flows += m.Flows
		}
		if i := slices.IndexFunc(packets, func(x stats.Sample) bool { return x.Name == stats.MetricNATSourcePorts }); i >= 0 && v.IsNAT() {
			one.SourcePorts = int(packets[i].Value)
		}
		if t, known := s.Fastpath.NAT[v.Name]; known {
			one.Translations = []admin.Translation{{Hook: t.Hook, Why: t.Why, Nodes: []string{c.Node.Name}}}
		}
		all = append(all, one)
	}
	return all
}

// membersOf returns the counters of the datapath for each backend of a service.
func membersOf(service string, packets []stats.Sample) []admin.ServiceBackend {
	members := []admin.ServiceBackend{}
	at := map[string]int{}
	for _, x := range packets {
		if !x.Name.HasPrefix("lbd_service_") || x.Label("service") != service {
			continue
		}
		address := x.Label("backend")
		i, known := at[address]
		if !known {
			i, at[address] = len(members), len(members)
			members = append(members, admin.ServiceBackend{Address: address})
		}
		switch x.Name {
		case stats.MetricServicePackets:
			members[i].Packets = x.Value
		case stats.MetricServiceBytes:
			members[i].Bytes = x.Value
		case stats.MetricServiceConnections:
			members[i].Connections = x.Value
		case stats.MetricServiceFlows:
			members[i].Flows = int(x.Value)
		case stats.MetricServiceShare:
			members[i].Share = x.Value
		}
	}
	return members
}

// sourcesOf lists the discovery sources with the pools that use them.
func sourcesOf(s *node.Snapshot) []admin.Source {
	all := make([]admin.Source, 0, len(s.Sources))
	of := map[string][]string{}
	for _, p := range s.Config.Pools {
		for _, d := range p.Sources() {
			of[d.String()] = append(of[d.String()], p.Name)
		}
	}
	for _, src := range s.Sources {
		one := admin.Source{Name: src.Name, Pools: of[src.Name], Backends: src.Backends, Answered: src.Answered, Failing: src.Failing}
		if one.Pools == nil {
			// No running pool uses this source. It was added by a configuration change that is still in progress.
			one.Pools = []string{}
		}
		if src.Err != nil {
			one.Error = api.Public(src.Err)
		}
		all = append(all, one)
	}
	return all
}

// nodesOf lists the nodes of the cluster. A standalone node lists itself.
func nodesOf(s *node.Snapshot, stats stats.Stats) []admin.Node {
	here := stats.Connections
	self := admin.Node{
		Name: s.Name, Self: true, State: stateOf(s), Ready: s.Ready, Listed: true, Weight: s.Weight, InSync: true, Connections: &here,
		Version: s.Version,
	}
	self.State = admin.Status{State: self.State, Withdrawn: s.Readiness.Withdrawn}.Condition()
	if s.Config.Node.Address.IsValid() {
		self.Address = s.Config.Node.Address.String()
	}
	if !s.Clustered {
		return []admin.Node{self}
	}
	view, own := steering.View(s.Epochs), s.ConfigStatuses[s.Name]
	self.View = view
	addConfigStatus(&self, own)
	all := make([]admin.Node, 0, len(s.Peers))
	for _, p := range s.Members() {
		if p.Self {
			self.Listed, self.Since = p.Listed, p.Since
			all = append(all, self)
			continue
		}
		one := admin.Node{
			Name: p.Name, State: peerState(p, s), Ready: p.Ready, Listed: p.Listed,
			Weight: p.Weight, View: p.View, InSync: p.View == view, Since: p.Since,
		}
		if p.Address.IsValid() {
			one.Address = p.Address.String()
		}
		if theirs, said := s.ConfigStatuses[p.Name]; said {
			one.Version = theirs.Version
			one.Differs = differs(theirs, own, one.InSync)
			one.InSync = p.State == api.PeerAlive && one.Differs == "" && theirs.Drift == nil
			addConfigStatus(&one, theirs)
		}
		all = append(all, one)
	}
	return all
}

// differs returns "epoch" if a peer's current steering epoch differs from this node's, "objects" if its configuration
// differs, and "" otherwise. Earlier epochs are not compared, because each node decides for itself when to remove them.
func differs(theirs, own node.ConfigStatus, views bool) string {
	epochs := views
	if theirs.Epoch != 0 && own.Epoch != 0 { // a starting node has no epoch yet
		epochs = theirs.Epoch == own.Epoch
	}
	switch {
	case !epochs:
		return "epoch"
	case theirs.DiffersFrom(own) != nil:
		return "objects"
	// The previous case has compared the two configurations part by part, and found no difference. Stop here, because
	// comparing the whole texts would also flag files that differ only in comments.
	case theirs.Parts != nil && own.Parts != nil && own.Owner == datadir.OwnedFile:
	case theirs.Objects != own.Objects && !theirs.Witness && !own.Witness:
		return "objects"
	}
	return ""
}

// addConfigStatus adds the published configuration status of a node.
func addConfigStatus(n *admin.Node, s node.ConfigStatus) {
	if s.Runs.IsZero() {
		return
	}
	n.Generation = s.Runs.String()
	if !s.SharedGeneration.IsZero() {
		n.SharedGeneration = s.SharedGeneration.String()
	}
	if s.Drift != nil {
		n.Drift, n.InSync = s.Drift, false
	}
}

// peerState returns the state of a peer according to gossip.
func peerState(p api.Peer, s *node.Snapshot) string {
	switch {
	case p.State != api.PeerAlive:
		return string(p.State)
	case s.ConfigStatuses[p.Name].Witness:
		return "witness"
	case !p.Ready:
		return "not ready"
	case slices.Contains(s.Readiness.WithdrawnPeers, p.Name):
		return "withdrawn"
	case p.Weight == 0:
		return "draining"
	}
	return "serving"
}

// lookupProblems lists the VIPs that cannot be reached from hosts in the VIP's own network.
func lookupProblems(all []l4.Unanswered) []api.Problem {
	var out []api.Problem
	for _, u := range all {
		protocol := "ARP"
		if u.VIP.Is6() {
			protocol = "neighbour discovery"
		}
		out = append(out, api.Problem{Subject: api.AboutVIP.Named(u.VIP.String()),
			Text: fmt.Sprintf("is in %s, the network of %s, but no host answers %s for it, "+
				"so only hosts with a route to this node can reach it", u.Network, u.Interface, protocol),
			Do: fmt.Sprintf("add this line to the configuration of each node and reload it: announce: { l2: { interfaces: [%s] } }",
				u.Interface)})
	}
	return out
}
