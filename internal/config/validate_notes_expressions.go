package config

import (
	"fmt"
	"slices"
	"strings"
)

// ExpressionNotes returns a note for each regular expression in a condition or a filter for which isFast returns false.
// It is apart from the other notes, because that test may take too long for a reload.
func (c *Config) ExpressionNotes(isFast func(expression string) bool) (notes Errors) {
	const hint = "shorten counts such as {20}, anchor the expression with ^, or write its alternatives as a list"
	checked := map[string]bool{}
	slow := func(expressions []string) (messages []string) {
		for _, e := range expressions {
			if !checked[e] && len(notes)+len(messages) < maxNotes && !isFast(e) {
				messages = append(messages, fmt.Sprintf("the expression %s gets no automaton, so it is many times slower than others", quote(e)))
			}
			checked[e] = true
		}
		return messages
	}
	for _, r := range c.Routes {
		for _, message := range slow(r.Match.expressions()) {
			notes = append(notes, c.NoteAt(r, message, hint))
		}
	}
	for f := range c.allFilters {
		expressions := slices.Clone(f.searches)
		for m := range f.matches {
			expressions = append(expressions, m.expressions()...)
		}
		for _, message := range slow(expressions) {
			notes = append(notes, c.NoteAtFilter(f, message, hint))
		}
	}
	return notes
}

// expressions returns the regular expressions of the conditions.
func (m *Match) expressions() (all []string) {
	for _, c := range append([]Conditions{m.Conditions}, m.Not...) {
		texts := slices.Concat(c.Host, c.SNI, c.Path)
		for _, byName := range [...]map[string]Values{c.Header, c.Query, c.Cookie, c.Certificate} {
			for _, name := range keys(byName) {
				texts = append(texts, byName[name]...)
			}
		}
		for _, text := range texts {
			if expression, ok := strings.CutPrefix(text, "~"); ok {
				all = append(all, expression)
			}
		}
	}
	return all
}
