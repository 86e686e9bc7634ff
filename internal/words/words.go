// Package words formats plurals and lists for the messages of lbd and lbctl:
//
//	words.Plural(2, "worker") // "2 workers"
package words

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Plural returns a number with a noun whose plural ends in s, such as "2 workers".
func Plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// MaxNamed bounds the names in one message.
const MaxNamed = 5

// SomeOf sorts the names in place and joins them with commas. It lists at most MaxNamed, as in "a, b, c, d, e and 2
// more".
func SomeOf(names []string) string {
	slices.Sort(names)
	if len(names) <= MaxNamed {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:MaxNamed], ", "), len(names)-MaxNamed)
}

// Coverage returns a headline suffix that says which nodes a total covers, such as " on 2 nodes, without edge-3". It
// returns "" if there is only one node and none is missing.
func Coverage(summed, missing []string) string {
	switch {
	case len(missing) > 0:
		return fmt.Sprintf("  on %s, without %s", Plural(len(summed), "node"), SomeOf(missing))
	case len(summed) > 1:
		return "  on " + Plural(len(summed), "node")
	}
	return ""
}

// Printable replaces the characters that could control a terminal or reorder its text, and invalid UTF-8, by spaces.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) ||
			r > unicode.MaxLatin1 && (r == utf8.RuneError || unicode.In(r, unicode.Bidi_Control, unicode.Zl, unicode.Zp)) {
			return ' '
		}
		return r
	}, text)
}
