package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/cmd/lbctl/internal/doctor"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/words"
)

func (c *ctl) status() *cobra.Command {
	var watch bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show listeners, routes, backends, nodes and problems",
		Long: `Show on one screen the listeners and their traffic, the routes, the health of the
pools, and the state of the nodes. Problems come last, each with its fix. The exit
code is 8 if there is a problem that an operator can fix.

In a cluster, the counters are summed over all nodes, and each problem names the nodes
that it affects. Further symptoms of the same fault are listed under it, after "also".`,
		Args: cobra.NoArgs,
	}
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "refresh every second until interrupted")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return c.repeat(cmd, watch, func() error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			s, err := c.quietView().Status(ctx)
			if err != nil {
				return err
			}
			if err := c.showStatus(s); err != nil {
				return err
			}
			if s.Degraded() && !watch {
				return degraded{}
			}
			return nil
		})
	}
	return c.coverCluster(cmd)
}

func (c *ctl) showStatus(s admin.Status) error {
	if c.format == "table" || c.format == "wide" {
		return writeStatus(c.out, s, c.format == "wide")
	}
	return c.show(s, &table{names: []string{s.Node}})
}

func writeStatus(w io.Writer, s admin.Status, wide bool) error {
	fmt.Fprintf(w, "%s  %s  generation %s  configured %s  up %s\n", s.Node, s.Condition(), s.Generation, owner(s), age(s.Started))
	fmt.Fprintf(w, "fast path %s  connections %d  requests in progress %d%s\n",
		fastpath(s.Fastpath, wide), s.Connections, s.Requests, words.Coverage(s.Summed, s.Unanswered))
	if s.Store != nil {
		fmt.Fprintln(w, storeLine(*s.Store))
	}
	for _, part := range []struct {
		title    string
		table    *table
		wideOnly bool
	}{
		{title: "listeners", table: listenerTable(s.Listeners)},
		{title: "vips", table: vipTable(s.VIPs, s.Routers)},
		{title: "routes", table: routeTable(s.Routes)},
		{title: "canaries", table: canaryTable(s.Canaries)},
		{title: "pools", table: poolTable(s.Pools)},
		{title: "services", table: serviceTable(s.Services)},
		{title: "discovery", table: sourceTable(s.Sources)},
		{title: "workers", table: workerTable(s.Workers), wideOnly: !slices.ContainsFunc(s.Workers, isLingering)},
		{title: "nodes", table: nodeTable(s.Nodes)},
		{title: "store", table: storeTable(s.Store)},
		{title: "routers", table: routerTable(s.Routers)},
	} {
		if part.wideOnly && !wide {
			continue
		}
		if err := part.table.writeTitled(w, strings.ToUpper(part.title), wide); err != nil {
			return err
		}
	}
	return writeVerdict(w, s)
}

func storeLine(s api.StoreStatus) string {
	quorum := "has a quorum"
	if !s.Quorum {
		quorum = "has no quorum"
	}
	if s.External {
		return "external store " + quorum
	}
	alive, voters := s.Voters()
	line := fmt.Sprintf("store %s  voters up %d of %d", quorum, alive, voters)
	if s.Incarnation > 1 {
		line += "  rebuilt " + words.Plural(int(s.Incarnation-1), "time") + " by cluster recover"
	}
	return line
}

func storeTable(s *api.StoreStatus) *table {
	t := &table{heads: []string{"MEMBER", "ROLE", "STATE"}}
	if s == nil {
		return t
	}
	for _, m := range s.Members {
		role, state := "voter", "down"
		if m.Leader {
			role = "leader"
		} else if m.Learner {
			role = "learner"
		}
		if m.Alive {
			state = "up"
		}
		t.add(m.Node, m.Node, role, state)
	}
	return t
}

// vipTable shows how each VIP is announced to the network.
func vipTable(all []steering.Reach, routers []api.BGPPeer) *table {
	t := &table{heads: []string{"VIP", "ANNOUNCED"}}
	for _, r := range all {
		how, _ := doctor.Announcement(r, routers)
		t.add(r.VIP.String(), r.VIP.String(), how)
	}
	return t
}

// writeVerdict writes the notes, the problems with their fixes, and the overall result.
func writeVerdict(w io.Writer, s admin.Status) error {
	fmt.Fprintln(w)
	for _, n := range s.Notes {
		fmt.Fprintf(w, "note: %s\n", cell(n))
	}
	for _, p := range s.Problems {
		fmt.Fprintf(w, "problem%s: %s %s\n", onNode(words.SomeOf(p.Nodes)), cell(string(p.Subject)), cell(p.Text))
		for _, symptom := range p.Related {
			fmt.Fprintf(w, "         also: %s\n", cell(symptom))
		}
		if p.Do != "" {
			fmt.Fprintf(w, "         %s\n", cell(p.Do))
		}
	}
	if s.Degraded() {
		_, err := fmt.Fprintf(w, "degraded: %s\n", words.Plural(len(s.Problems), "problem"))
		return err
	}
	_, err := fmt.Fprintln(w, "ok")
	return err
}

// owner returns a phrase that tells operators where to edit listeners, routes, pools and services: "in FILE" or "with
// lbctl".
func owner(s admin.Status) string {
	if s.Owner == "file" {
		return "in " + s.File
	}
	return "with lbctl"
}

func fastpath(f admin.Fastpath, wide bool) string {
	text := f.Mode
	if f.Epoch != "" && wide {
		text += fmt.Sprintf("  epoch %s  view %04x", f.Epoch, f.View)
	}
	return text
}

// now is the clock for ages and deadlines; tests replace it.
var now = time.Now

// age formats the time since t, with one or two units.
func age(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return span(max(0, now().Sub(t)))
}

func span(d time.Duration) string {
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < time.Hour:
		return fmt.Sprintf("%dm%ds", int(d.Minutes()), int(d.Seconds())%60)
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh%dm", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%dd", int(d.Hours())/24)
}
