package main

import (
	"encoding/json"
	"fmt"
	"math"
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
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "print new events until interrupted")
	cmd.Flags().IntVarP(&last, "last", "n", 50, "number of past events to print")
	cmd.Flags().BoolVar(&all, "all", false, "include epoch events, which follow each change of cluster membership")
	shown := func(list []terms.Event, most int) []terms.Event {
		list = slices.DeleteFunc(list, func(e terms.Event) bool { return !all && api.IsRoutine(e) })
		return list[max(0, len(list)-max(most, 0)):]
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if !watch {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			list, err := c.view().Events(ctx, 0)
			if err != nil {
				return err
			}
			list = shown(list, last)
			return c.show(list, eventTable(list))
		}
		most := last // only the first batch holds past events
		return untilInterrupted(cmd, c.view().Watch(cmd.Context(), func(batch []terms.Event) error {
			for _, e := range shown(batch, most) {
				if err := c.printEvent(e); err != nil {
					return err
				}
			}
			most = math.MaxInt
			return nil
		}))
	}
	return c.coverCluster(cmd)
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
	origin := stamp(e.Time)
	if e.Node != "" {
		origin += "  " + cell(e.Node)
	}
	_, err := fmt.Fprintf(c.out, "%s  %s  %s  %s  %s\n", origin, e.Kind, cell(e.Subject), cell(e.Reason), cell(e.Detail))
	return err
}

func stamp(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Local().Format("2006-01-02 15:04:05")
}
