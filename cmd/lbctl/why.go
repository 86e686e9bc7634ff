package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

func (c *ctl) whyBackend() *cobra.Command {
	return c.coverCluster(&cobra.Command{
		Use: "backend POOL/ADDRESS", Short: "Explain why a backend does or does not get requests",
		Args: cobra.ExactArgs(1), ValidArgsFunction: c.completeBackend,
		Long: `Explain why a backend does or does not get requests. The output shows its source, the
results and durations of its last health checks, its last failed requests with their
errors, ejections, events, and operator commands.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			s, err := c.view().ExplainBackend(ctx, args[0])
			if err != nil {
				return err
			}
			s.Failed = c.failuresAt(ctx, s.Backend.ID)
			if c.format != "table" && c.format != "wide" {
				return c.show(s, &table{names: []string{s.Verdict}})
			}
			return writeBackendExplanation(c.out, s, c.format == "wide")
		},
	})
}

func writeBackendExplanation(w io.Writer, s admin.BackendExplanation, wide bool) error {
	b := s.Backend
	fmt.Fprintf(w, "%s  %s  weight %s  %d in progress  %s\n", b.ID, b.State, weight(b), b.Active, words.Plural(b.Connections, "connection"))
	fmt.Fprintln(w, cell(s.Verdict))
	for _, line := range s.Why {
		fmt.Fprintf(w, "  %s\n", cell(line))
	}
	for _, reason := range slices.Sorted(maps.Keys(b.Reasons)) {
		fmt.Fprintf(w, "  %d of %d attempts failed with %s\n", b.Reasons[reason], b.Requests, reason)
	}
	for _, part := range []struct {
		title string
		table *table
	}{
		{"FAILED REQUESTS", failureTable(s.Failed)},
		{"LAST CHECKS", checkTable(s.Checks)},
		{"EVENTS", explanationEvents(s.Events)},
		{"OPERATORS", auditTable(s.Audit)},
	} {
		if err := part.table.writeTitled(w, part.title, wide); err != nil {
			return err
		}
	}
	return nil
}

func checkTable(all []api.CheckResult) *table {
	t := &table{heads: []string{"TIME", "AGE", "RESULT", "DURATION", "DETAIL"}}
	for _, c := range all {
		result := "pass"
		if !c.OK {
			result = "fail"
		}
		t.add("", stamp(c.Time), age(c.Time), result, took(c.Took), c.Detail)
	}
	return t
}

func explanationEvents(all []terms.Event) *table {
	t := &table{heads: []string{"TIME", "EVENT", "SUBJECT", "REASON", "DETAIL"}}
	for _, e := range all {
		t.add("", stamp(e.Time), e.Kind, e.Subject, e.Reason, e.Detail)
	}
	return t
}

func auditTable(all []admin.AuditEntry) *table {
	t := &table{heads: []string{"TIME", "USER", "ACTION", "RESULT"}}
	for _, a := range all {
		result := "done"
		if a.Rejected != "" {
			result = "rejected: " + a.Rejected
		}
		t.add("", stamp(a.Time), a.By, describeAuditEntry(a), result)
	}
	return t
}

// describeAuditEntry describes an audit entry.
func describeAuditEntry(a admin.AuditEntry) string {
	order, _ := a.Body.(map[string]any)
	var parts []string
	switch {
	case order["action"] != nil:
		parts = append(parts, fmt.Sprint("backend ", order["action"]))
	case order["disable"] == true:
		parts = append(parts, "disable")
	case order["drain"] == true:
		parts = append(parts, "drain")
	case order["drain"] == false:
		parts = append(parts, "undrain")
	case order["clear_weight"] == true:
		parts = append(parts, "override-weight none")
	case order["weight"] != nil:
		parts = append(parts, fmt.Sprint("override-weight ", order["weight"]))
	default:
		parts = append(parts, a.Path)
	}
	if order["action"] != nil && order["weight"] != nil {
		parts = append(parts, fmt.Sprint("weight ", order["weight"]))
	}
	if order["node"] != nil {
		parts = append(parts, fmt.Sprint("on ", order["node"]))
	}
	if a.DryRun {
		parts = append(parts, "(dry run)")
	}
	return strings.Join(parts, " ")
}

// took formats a duration.
func took(d time.Duration) string {
	switch {
	case d >= time.Second:
		return d.Round(10 * time.Millisecond).String()
	case d >= time.Millisecond:
		return d.Round(10 * time.Microsecond).String()
	}
	return d.Round(time.Microsecond).String()
}
