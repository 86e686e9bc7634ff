package main

import (
	"cmp"
	"fmt"
	"strconv"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/words"
	"github.com/spf13/cobra"
)

func (c *ctl) service() *cobra.Command {
	return noun("service", "Show L4 services, which forward packets to backends",
		list(c, "List services with their pools and traffic", func(s admin.Status) (any, *table) {
			return s.Services, serviceTable(s.Services)
		}),
		c.serviceShow())
}

func serviceTable(all []admin.Service) *table {
	t := &table{
		narrow: 8, heads: []string{"SERVICE", "BIND", "PROTOCOL", "FORWARD", "POOL", "USABLE", "CONNECTIONS",
			"OPEN", "PACKETS", "BYTES", "AFFINITY"},
	}
	for _, s := range all {
		t.add(s.Name, s.Name, s.Bind, s.Protocol, s.Forward, s.Pool, usable(s.Usable, s.Backends),
			whole(s.Connections), openFlows(s, s.Flows), whole(s.Packets), whole(s.Bytes), s.Affinity)
	}
	return t
}

// openFlows formats the number of open flows. The result is empty for a service without NAT, because nodes do not track
// such a service's flows.
func openFlows(s admin.Service, flows int) string {
	if s.Forward != "nat" {
		return ""
	}
	return strconv.Itoa(flows)
}

func whole(v float64) string { return strconv.FormatFloat(v, 'f', 0, 64) }

func (c *ctl) serviceShow() *cobra.Command {
	cmd := &cobra.Command{Use: "show NAME", Short: "Show the traffic of each backend of a service", Args: cobra.ExactArgs(1)}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		s, err := c.view().Status(ctx)
		if err != nil {
			return err
		}
		for _, one := range s.Services {
			if one.Name == args[0] {
				return c.showService(one)
			}
		}
		return &admin.Error{Status: 404, Code: admin.CodeNotFound, Detail: fmt.Sprintf("no service is named %q", args[0]),
			Hint: "`lbctl service list` lists the services"}
	}
	return c.coverCluster(cmd)
}

func (c *ctl) showService(s admin.Service) error {
	if err := c.show(s, memberTable(s)); err != nil || c.format != "table" && c.format != "wide" {
		return err
	}
	hooks := map[string]string{"xdp": "in XDP", "tc": "in traffic control", "xdp+tc": "partly in traffic control"}
	for _, t := range s.Translations {
		line := fmt.Sprintf("translated %s on %s", cmp.Or(hooks[t.Hook], "in "+t.Hook), words.SomeOf(t.Nodes))
		if t.Why != "" {
			line += ": " + t.Why
		}
		fmt.Fprintln(c.out, line)
	}
	return nil
}

func memberTable(s admin.Service) *table {
	t := &table{narrow: 7, heads: []string{"BACKEND", "SHARE", "CONNECTIONS", "INCOMPLETE", "OPEN", "PACKETS", "BYTES"}}
	for _, m := range s.Members {
		t.add(m.Address, m.Address, percent(m.Share), whole(m.Connections), incompleteSYNs(s, m), openFlows(s, m.Flows),
			whole(m.Packets), whole(m.Bytes))
	}
	return t
}

// incompleteSYNs formats the number of SYNs that opened no connection. Nodes count them only for TCP without NAT.
func incompleteSYNs(s admin.Service, m admin.ServiceBackend) string {
	if s.Forward == "nat" || s.Protocol != "tcp" {
		return ""
	}
	return whole(m.Incomplete)
}
