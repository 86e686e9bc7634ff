package netlist

import (
	"iter"
	"net/netip"
	"regexp"
	"strings"
	"unicode"

	"github.com/cirque-lb/lb/internal/textfile"
)

// AmbiguousLines yields the number and the network of each line whose further columns have another address or a mask, as
// in "192.0.2.0;192.0.2.255" or "192.0.2.0 netmask 255.255.255.0". Parse takes only the first column of such a line,
// which is probably less than its author meant.
func AmbiguousLines(text []byte) iter.Seq2[int, netip.Prefix] {
	return func(yield func(int, netip.Prefix) bool) {
		for number, line := range entries(text) {
			end := strings.IndexAny(line, " \t,;")
			if end < 0 {
				continue
			}
			if p, problem := parseLine(line); problem == "" && extends(p, line[end:]) && !yield(number, p) {
				return
			}
		}
	}
}

// WithoutNewAmbiguities returns the text of a list in which the ambiguous lines are blank, except those for a network that
// had such a line before. If there is no other, it returns the text itself.
func WithoutNewAmbiguities(before, text []byte) []byte {
	known, added := map[netip.Prefix]bool{}, map[int]bool{}
	for _, p := range AmbiguousLines(before) {
		known[p] = true
	}
	for number, p := range AmbiguousLines(text) {
		if !known[p] {
			added[number] = true
		}
	}
	if len(added) == 0 {
		return text
	}
	kept := make([]byte, 0, len(text))
	for number, line := range textfile.Lines(textfile.Decode(text)) {
		if !added[number] {
			kept = append(kept, line...)
		}
		kept = append(kept, '\n')
	}
	return kept
}

// maskOrRangeEnd matches "/24", "mask 24", "0xffffff00", and the "- 255" that ends a range.
var maskOrRangeEnd = regexp.MustCompile(
	`(?i)^[\s,;]*(?:/\s*\d|(?:(?:net)?mask|prefix(?:len)?)[\s=:]*\d|(?:netmask\s+)?0xff|(?:\p{Pd}|to|\.\.)\s*\d{1,3}$)`)

// extends reports whether the columns after a network have a mask, or an address outside the network. A semicolon may
// separate columns or begin a comment, so only the first word after it counts.
func extends(p netip.Prefix, columns string) bool {
	if p.IsSingleIP() && maskOrRangeEnd.MatchString(columns) {
		return true
	}
	isSeparator := func(r rune) bool {
		return !unicode.In(r, unicode.Letter, unicode.Digit) && !strings.ContainsRune(".:/", r)
	}
	mayBeComment := false
	for part := range strings.SplitSeq(columns, ";") {
		for word := range strings.FieldsFuncSeq(part, isSeparator) {
			if isOutside(p, word) {
				return true
			}
			if mayBeComment {
				break
			}
		}
		mayBeComment = true
	}
	return false
}

// isOutside reports whether a word is an address or a network that p does not cover.
func isOutside(p netip.Prefix, word string) bool {
	if !strings.ContainsAny(word, ".:") {
		return false
	}
	other, err := parseNetwork(strings.Trim(word, "./"))
	return err == nil && (other.Bits() < p.Bits() || !p.Contains(other.Addr()))
}
