package admin

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// This file builds the dashboard's tables of what the nodes run and hold.

func (s *scene) nodes() table {
	t := table{columns: []column{textColumn("Node", "wide"), textColumn("State", ""), textColumn("Sync", ""), numberColumn("Share", percent),
		textColumn("View", ""), numberColumn("Connections", amount), textColumn("Address", "span")}}
	for _, n := range s.Status.Nodes {
		name, sync, view, connections := n.Name, textCell(n.Agreement()).in(bad), "", noValue
		if n.Self {
			name += " (this)"
		}
		if n.Drift == nil && !n.Listed {
			sync.tone = soft
		} else if n.Drift == nil && n.InSync {
			sync.tone = good
		}
		if n.View != 0 {
			view = fmt.Sprintf("%x", n.View)
		}
		if n.Connections != nil {
			connections = numberCell(*n.Connections)
		}
		t.rows = append(t.rows, row{n.Name, stateCell(n.State).tone == bad, []cell{textCell(name), stateCell(n.State), sync,
			numberCell(n.Share(s.Status.Nodes)), textCell(view), connections, textCell(n.Address)}})
	}
	return t
}

func (s *scene) workers() table {
	t := table{empty: "no worker", columns: []column{textColumn("Worker", ""), textColumn("State", ""), numberColumn("PID", amount),
		textColumn("Slots", ""), textColumn("Version", "span"), numberColumn("Since", timeSpan), numberColumn("Restarts", amount),
		textColumn("Detail", "wide")}}
	for _, w := range s.Status.Workers {
		name := strings.TrimSpace(w.Node + " " + w.Name)
		t.rows = append(t.rows, row{key: name, cells: []cell{textCell(name), stateCell(w.State), {text: fmt.Sprint(w.PID), value: float64(w.PID)},
			textCell(strings.Trim(fmt.Sprint(w.Slots), "[]")), textCell(w.Version), s.since(w.Since),
			numberCell(w.Restarts).in(toneIf(w.Restarts > 0, warn)), textCell(w.Detail)}})
	}
	return t
}

// certificates warns in the last sixth of a certificate's life, when its renewal is overdue.
func (s *scene) certificates() table {
	t := table{columns: []column{textColumn("Names", "wide"), textColumn("Used by", ""), textColumn("Issuer", "wide"),
		textColumn("Expires", ""), numberColumn("Left", timeSpan), textColumn("Renewal", "wide")}}
	for _, c := range s.Certificates {
		rest := c.NotAfter.Sub(s.Traffic.Time)
		left, expires := numberCell(rest.Seconds()).in(good), c.NotAfter.UTC().Format(time.DateOnly)
		switch {
		case c.IsPlaceholder():
			left, expires = textCell("not issued").in(bad), ""
		case rest <= 0:
			left = textCell("expired").in(bad)
		case rest < min(c.NotAfter.Sub(c.NotBefore)/6, 30*24*time.Hour):
			left.tone = warn
		}
		renewal := textCell("by its file")
		switch r := c.Renewal; {
		case c.Shared:
			renewal.text = "as a shared file"
		case r == nil:
		case r.Error != "":
			renewal = textCell("failed: " + r.Error).in(bad)
		case r.Next.IsZero():
			renewal.text = "by ACME"
		default:
			renewal.text = "by ACME " + r.Next.UTC().Format(time.DateOnly)
		}
		user := cmp.Or(prefixed("pool ", c.Pool), "listener "+c.Listener) + prefixed(" on ", strings.Join(c.Nodes, ", "))
		t.rows = append(t.rows, row{user + c.Serial, left.tone == bad, []cell{textCell(cmp.Or(strings.Join(c.Names, ", "), c.Subject)),
			textCell(user), textCell(c.Issuer), textCell(expires), left, renewal}})
	}
	return t
}
