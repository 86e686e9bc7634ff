package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// longWait is the duration of a successful action that its user notices. The load of the machine can
// cause it, so it does not fail a run.
const longWait = 3 * time.Second

// report is the table of the results.
type report struct {
	rows   []string
	total  map[string]int // actions by kind
	faults []string       // failures that their event does not explain
}

// add prints each action that its user noticed, and adds the row of the event.
func (r *report) add(e event, actions []action) {
	fmt.Println(time.Now().Format(time.TimeOnly), "completed:", e.name)
	row := []string{e.name}
	for _, g := range groups {
		kinds := map[string]int{}
		for _, a := range actions {
			if a.User != g.name {
				continue
			}
			if a.Kind == "" && a.took() > longWait {
				a.Kind = "wait"
			}
			r.total[a.Kind]++
			if a.Kind != "" {
				kinds[a.Kind]++
				fmt.Printf("  %s %s: %s (%s) %s\n",
					time.UnixMilli(a.Began).Format("15:04:05.000"), g.name, a.Kind, a.took(), strings.TrimSpace(a.Detail))
			}
		}
		var cell []string
		for _, kind := range slices.Sorted(maps.Keys(kinds)) {
			cell = append(cell, fmt.Sprintf("%s: %d", kind, kinds[kind]))
			if !e.explains(g, kind, kinds[kind]) {
				r.faults = append(r.faults, fmt.Sprintf("%s, %s, %s: %d", e.name, g.name, kind, kinds[kind]))
			}
		}
		row = append(row, cmp.Or(strings.Join(cell, ", "), "0"))
	}
	r.rows = append(r.rows, strings.Join(row, " | "))
}

// explains reports whether the documented effects of the event include n actions of a kind.
func (e event) explains(g group, kind string, n int) bool {
	switch {
	case kind == "wait", kind == "reconnect":
		return true
	case kind != "error", g.name == "chat": // the chat must deliver every message
		return false
	case g.name == "open psql":
		return n <= e.deaths+e.cuts
	}
	return n <= e.deaths*g.clients
}

// print writes the table and the result.
func (r *report) print() error {
	fmt.Print("\n| event |")
	for _, g := range groups {
		fmt.Printf(" %s |", g.name)
	}
	fmt.Printf("\n|%s\n| %s |\n\n", strings.Repeat("---|", len(groups)+1), strings.Join(r.rows, " |\n| "))
	if r.faults != nil {
		return fmt.Errorf("users noticed avoidable failures: %s", strings.Join(r.faults, "; "))
	}
	fmt.Printf("%d actions: no session, identity or message lost; %d failed with a dead node or at drain.timeout; %d took over %s\n",
		r.total[""]+r.total["wait"]+r.total["error"], r.total["error"], r.total["wait"], longWait)
	return nil
}
