package main

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

func (c *ctl) events() *cobra.Command {
	var watch, all bool
	var last int
	cmd := &cobra.Command{
		Use: "events", Short: "List events, such as problems, ejections, drains and reloads, with their reasons", Args: cobra.NoArgs,
	}
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "print the new events of this node until interrupted")
	cmd.Flags().IntVarP(&last, "last", "n", 50, "number of past events to print")
	cmd.Flags().BoolVar(&all, "all", false, "include epoch events, which follow each change of cluster membership")
	isHidden := func(e terms.Event) bool { return !all && api.IsRoutine(e) }
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		from := c.view()
		if watch {
			from = c.client()
		}
		list, err := from.Events(ctx, 0)
		if err != nil {
			return err
		}
		after := uint64(0)
		if len(list) > 0 {
			after = list[len(list)-1].Seq
		}
		list = slices.DeleteFunc(list, isHidden)
		list = list[max(0, len(list)-max(last, 0)):]
		if !watch {
			return c.show(list, eventTable(list))
		}
		for _, e := range list {
			if err := c.printEvent(e); err != nil {
				return err
			}
		}
		return untilInterrupted(cmd, c.client().Watch(cmd.Context(), after, func(e terms.Event) error {
			if isHidden(e) {
				return nil
			}
			return c.printEvent(e)
		}))
	}
	c.coverCluster(cmd).MarkFlagsMutuallyExclusive("watch", "node")
	return cmd
}

func eventTable(list []terms.Event) *table {
	t := &table{heads: []string{"TIME", "EVENT", "SUBJECT", "REASON", "DETAIL"}}
	for _, e := range list {
		t.add(fmt.Sprint(e.Seq), stamp(e.Time), e.Kind, e.Subject, e.Reason, e.Detail)
	}
	return withColumn(t, 1, "NODE", list, func(e terms.Event) string { return e.Node })
}

// printEvent prints an event as one line of text or JSON.
func (c *ctl) printEvent(e terms.Event) error {
	if c.format == "json" {
		return json.NewEncoder(c.out).Encode(e)
	}
	_, err := fmt.Fprintf(c.out, "%s  %s  %s  %s  %s\n", stamp(e.Time), e.Kind, cell(e.Subject), cell(e.Reason), cell(e.Detail))
	return err
}

func stamp(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Local().Format("2006-01-02 15:04:05")
}
