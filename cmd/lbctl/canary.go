package main

import (
	"cmp"
	"fmt"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/api"
)

func (c *ctl) canary() *cobra.Command {
	return noun("canary", "Show and control the canaries of routes that use promote, on all nodes",
		list(c, "List canaries and compare their results with the stable pools",
			func(s admin.Status) (any, *table) { return s.Canaries, canaryTable(s.Canaries) }),
		c.canaryCommand("pause", "Hold a canary at its current share; exceeding a limit still rolls it back", "is paused"),
		c.canaryCommand("resume", "Resume a paused canary", "continues its steps"),
		c.canaryCommand("promote", "Send all requests to a canary now", "gets all requests"),
		c.canaryCommand("rollback", "Send all requests to the stable pool, or confirm an automatic rollback", "gets no requests"),
		c.canaryCommand("restart", "Restart a canary from the weights in its split", "begins with its first step"))
}

func (c *ctl) canaryCommand(action, short, result string) *cobra.Command {
	var a api.ChangeOptions
	cmd := &cobra.Command{
		Use: action + " POOL", Short: short, Args: cobra.ExactArgs(1), ValidArgsFunction: c.complete(statusWords(canaryNames)),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			o := api.CanaryCommand{Pool: args[0], Action: action}
			if err := c.client().CommandCanary(ctx, o, a); err != nil {
				return err
			}
			s, _ := c.client().Status(ctx) // the command has succeeded even if this fails
			c.warnOfUnreachable(s.Unreachable)
			where := ""
			if len(s.Unreachable) > 0 {
				where = " on the reachable nodes"
			}
			return c.printResult(o, o.Pool, "pool %s %s%s", o.Pool, result, where)
		}}
	if action == "promote" || action == "rollback" { // only these take all traffic from a pool
		forceFlag(cmd, &a)
	}
	return cmd
}

func canaryNames(s admin.Status) (names []string) {
	for _, x := range s.Canaries {
		names = append(names, x.Pool+"\t"+string(x.State))
	}
	return names
}

func canaryTable(all []api.Canary) *table {
	t := &table{
		narrow: 7, heads: []string{"CANARY", "STATE", "SHARE", "REQUESTS", "ERRORS", "P95", "DETAIL", "P50", "STABLE", "SINCE", "DECIDER"},
	}
	for _, x := range all {
		var requests, failed, median, p95, waiting string
		if a, b := x.Results, x.StableResults; a.Requests+b.Requests > 0 {
			requests, failed = versus(a.Requests, b.Requests), versus(errorShare(a), errorShare(b))
			median, p95 = versus(a.Median, b.Median), versus(a.P95, b.P95)
		}
		if x.Waiting != "" {
			waiting = "waits for " + x.Waiting
		}
		t.add(x.Pool, x.Pool, string(x.State), percent(x.Share), requests, failed, p95, cmp.Or(waiting, x.Reason),
			median, x.Stable, age(x.Since), x.Decider)
	}
	return t
}

func versus(canary, stable any) string { return fmt.Sprintf("%v vs %v", canary, stable) }

func errorShare(r api.PoolResults) string {
	return percent(float64(r.Errors) / float64(max(r.Requests, 1)))
}
