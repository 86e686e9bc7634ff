package admin

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/cirque-lb/lb/internal/api"
)

// This file builds the dashboard's tables of what the nodes run and hold.

func (s *scene) nodes() table {
	t := table{columns: []column{textColumn("Node", "wide"), textColumn("State", ""), textColumn("Sync", ""),
		numberColumn("Planned share", percent), textColumn("View", ""), numberColumn("Connections", amount),
		numberColumn("Requests/s", amount), numberColumn("Errors/s", amount), textColumn("Address", "span")}}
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
		requests, errors := noValue, noValue
		if listeners, hasAnswered := s.listenersOf[n.Name]; hasAnswered {
			f := s.sumOf(listeners, s.before.listenersOf[n.Name])
			requests, errors = f.requests(), f.errors()
		}
		t.rows = append(t.rows, row{key: n.Name, isFailing: stateCell(n.State).tone == bad, cells: []cell{textCell(name), stateCell(n.State),
			sync, numberCell(n.Share(s.Status.Nodes)), textCell(view), connections, requests, errors, textCell(n.Address)}})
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

func (s *scene) certificates() table {
	t := table{columns: []column{textColumn("Names", "wide"), textColumn("Used by", ""), textColumn("Issuer", "wide"),
		textColumn("Expires", "span"), numberColumn("Left", timeSpan), textColumn("Renewal", "wide")}}
	isReplaced := api.Replaced(s.Certificates, s.Traffic.Time)
	for i, c := range s.Certificates {
		rest := c.NotAfter.Sub(s.Traffic.Time)
		left, expires := numberCell(rest.Seconds()).in(good), dateAndTime(c.NotAfter)
		switch {
		case c.IsPlaceholder():
			left, expires = textCell("not issued").in(bad), ""
		case s.Traffic.Time.After(c.OverdueAt()) && isReplaced(&s.Certificates[i]):
			left.text, left.tone = "replaced", soft
		case rest <= 0:
			left = textCell("expired").in(bad)
		case s.Traffic.Time.After(c.CriticalAt()):
			left.tone = bad
		case s.Traffic.Time.After(c.OverdueAt()):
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
			renewal.text = "by ACME " + dateAndTime(r.Next)
		}
		user := cmp.Or(prefixed("pool ", c.Pool), "listener "+c.Listener) + prefixed(" on ", strings.Join(c.Nodes, ", "))
		t.rows = append(t.rows, row{key: user + c.Serial, isFailing: left.tone == bad, hosts: c.Names, cells: []cell{
			textCell(cmp.Or(strings.Join(c.Names, ", "), c.Subject)), textCell(user), textCell(c.Issuer), textCell(expires), left, renewal}})
	}
	return t
}
