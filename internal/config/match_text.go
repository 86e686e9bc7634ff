package config

import (
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// This file renders the conditions of a route in one line, for operators and as its default name.

// MatchKey identifies a route across processes. The key includes all values in the conditions. Those values can be
// secrets, so the key must not be displayed.
func MatchKey(m Match) string {
	return renderMatch(m, func(what, name string, values Values) string { return what + " " + name + "=" + valuesText(values) })
}

// MatchText returns the conditions without the values of headers, query parameters and cookies, which can be secrets.
func MatchText(m Match) string {
	return renderMatch(m, withoutValues)
}

func withoutValues(what, name string, values Values) string {
	if len(values) == 0 {
		return "no " + what + " " + name
	}
	return what + " " + name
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

// Label returns the route's one name in logs, metrics, problems and the output of lbctl. That is its Name, or else its
// conditions, such as "host shop.example, path /api/". It does not depend on the route's line or position.
func (r *Route) Label() string {
	if r.label == "" { // the route does not come from Parse
		return r.ownLabel()
	}
	return r.label
}

// labelRoutes gives each route its label. Routes without a Name get distinct ones, even if they differ only in the value
// of a header. A checksum of that value would let a reader test guesses of a secret, so they get numbers, as in
// "header x-key (pool api) #2". The numbers count from the last route, so that no edit renames a route below it.
//
// Routes that come from Options.Previous may be in use, so they are copied if their label changes.
func labelRoutes(all []*Route) {
	seen := make(map[string]int, len(all))
	for i, r := range slices.Backward(all) {
		own := r.label[:r.ownLength]
		if own == "" {
			own = r.ownLabel()
		}
		label := own
		seen[own]++
		if n := seen[own]; n > 1 && r.Name == "" {
			label += " #" + strconv.Itoa(n)
		}
		if label == r.label {
			continue
		}
		if isReused := r.label != ""; isReused {
			all[i] = new(*r)
		}
		all[i].label, all[i].ownLength = label, len(own)
	}
}

// ownLabel returns the label without a number. If MatchText omits values, the pool's name is added to tell routes apart. A
// long label is shortened, and ends in a checksum of the whole text.
func (r *Route) ownLabel() string {
	if r.Name != "" {
		return r.Name
	}
	omits := false
	text := renderMatch(r.Match, func(what, name string, values Values) string {
		omits = true
		return withoutValues(what, name, values)
	})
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
func renderMatch(m Match, pair func(what, name string, values Values) string) string {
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

func conditionTexts(m *Conditions, pair func(what, name string, values Values) string) (parts []string) {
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
	list("country", m.Country)
	var systems []string
	for _, number := range m.AS {
		systems = append(systems, fmt.Sprint(number))
	}
	list("as", systems)
	list("host", m.Host)
	list("sni", m.SNI)
	list("path", m.Path)
	list("method", m.Method)
	for _, p := range []struct {
		what string
		of   map[string]Values
	}{{"header", m.Header}, {"query", m.Query}, {"cookie", m.Cookie}, {"certificate", m.Certificate}} {
		for _, name := range slices.Sorted(maps.Keys(p.of)) {
			parts = append(parts, pair(p.what, name, p.of[name]))
		}
	}
	return parts
}
