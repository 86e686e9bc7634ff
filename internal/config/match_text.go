package config

import (
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
)

// This file renders the conditions of a route in one line, for operators and as the label of its metrics.

// MatchKey identifies a route across processes. The key includes all values in the conditions. Those values can be
// secrets, so the key must not be displayed.
func MatchKey(m Match) string {
	return renderMatch(m, func(name, value string) string { return name + "=" + value })
}

// MatchText returns the conditions without the values of headers, query parameters and cookies, which can be secrets.
func MatchText(m Match) string {
	return renderMatch(m, func(name, _ string) string { return name })
}

// ConditionsText formats a filter's when and unless conditions, as MatchText does.
func ConditionsText(c *FilterConditions) string {
	var parts []string
	add := func(key string, list []Match) {
		for _, m := range list {
			parts, key = append(parts, key+" "+MatchText(m)), "or"
		}
	}
	add("when", c.When)
	add("unless", c.Unless)
	return strings.Join(parts, "; ")
}

// maxLabel bounds a label, in bytes.
const maxLabel = 120

// LogName names a route in logs.
func (r *Route) LogName() string {
	if r.Name != "" {
		return r.Name
	}
	if r.goField != "" {
		return r.goField
	}
	return "route:" + LineIn(r.File, r.Line)
}

// MatchLabel names a route in metrics. The label does not depend on the route's position in the configuration. If
// MatchText omits values, the pool's name is added to tell routes apart. A long label is shortened, and ends in a
// checksum of the whole text.
func MatchLabel(r *Route) string {
	if r.Name != "" {
		return r.Name
	}
	omits := false
	text := renderMatch(r.Match, func(name, _ string) string { omits = true; return name })
	if omits && r.Pool != "" {
		text += " (pool " + r.Pool + ")"
	}
	if len(text) <= maxLabel {
		return text
	}
	end := fmt.Sprintf("... %08x", crc32.ChecksumIEEE([]byte(text)))
	return strings.ToValidUTF8(text[:maxLabel-len(end)], "") + end
}

// renderMatch formats a route's conditions. pair formats each header, query parameter and cookie.
func renderMatch(m Match, pair func(name, value string) string) string {
	parts := conditionTexts(&m.Conditions, pair)
	if len(m.Listener) > 0 {
		parts = slices.Insert(parts, 0, "listener "+strings.Join(m.Listener, "|"))
	}
	for i := range m.Not {
		parts = append(parts, "not ("+strings.Join(conditionTexts(&m.Not[i], pair), ", ")+")")
	}
	if parts == nil {
		return "everything"
	}
	return strings.Join(parts, ", ")
}

func conditionTexts(m *Conditions, pair func(name, value string) string) (parts []string) {
	list := func(what string, values []string) {
		if len(values) > 0 {
			parts = append(parts, what+" "+strings.Join(values, "|"))
		}
	}
	var clients []string
	for _, n := range m.Client {
		text, _ := n.MarshalText() // never fails
		clients = append(clients, string(text))
	}
	list("client", clients)
	list("host", m.Host)
	list("sni", m.SNI)
	list("path", m.Path)
	list("method", m.Method)
	for _, p := range []struct {
		what string
		of   map[string]Values
	}{{"header", m.Header}, {"query", m.Query}, {"cookie", m.Cookie}} {
		for _, name := range slices.Sorted(maps.Keys(p.of)) {
			text, _ := p.of[name].MarshalText()
			parts = append(parts, p.what+" "+pair(name, string(text)))
		}
	}
	return parts
}
