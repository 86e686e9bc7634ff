// Package patterns keeps routing fast with thousands of regular expressions, which would take too long to try one by
// one. It selects the few that can match a text, so that the time of a search hardly depends on their number.
//
// Most expressions require some literal text: ^/users/\d+$ matches no text without
// "/users/". New stores each expression under three bytes of its literal text, preferably
// bytes that few other expressions contain. A Search looks up every three bytes of a
// text, and returns the expressions that it finds. The caller runs these. Expressions
// that require no literal text are returned for every text.
//
// The last of 1 000 expressions is found in 3 to 5 µs. Trying one after another takes 560 µs, and one expression with
// 1 000 alternatives takes 6 ms.
//
// A Matcher runs one expression faster than package regexp.
//
// A Set never changes, and its methods may be called concurrently. Start at New, then
// Set.Search.
package patterns

import (
	"math/bits"
	"regexp/syntax"
	"strings"
)

// Set is a list of regular expressions. They are identified by their index.
type Set struct {
	literals []literal
	always   []int32 // expressions that are candidates for every text
	table    *table  // the other expressions; nil if there are none
}

// New returns a set of expressions in the syntax of package regexp. It fails if one of
// them is invalid.
func New(expressions []string) (*Set, error) {
	s := &Set{literals: make([]literal, len(expressions))}
	trees := make([]*syntax.Regexp, len(expressions))
	for i, e := range expressions {
		tree, err := syntax.Parse(e, syntax.Perl)
		if err != nil {
			return nil, err
		}
		trees[i] = tree.Simplify()
		s.literals[i] = literalOf(trees[i])
	}
	if len(expressions) < fewExpressions {
		for i := range expressions {
			s.always = append(s.always, int32(i))
		}
		return s, nil
	}
	s.table, s.always = newTable(trees)
	return s, nil
}

// With fewer than fewExpressions expressions, checking each one is faster than using a table.
const fewExpressions = 8

// Search iterates over the candidates for one text. It needs no heap memory.
type Search struct {
	set     *Set
	text    string
	filed   []int32 // candidates that Next returns first
	word    int     // index into the bitmap below at which Next resumes its scan
	present [slots / 64]uint64
}

// Search starts a search. That takes time linear in the length of the text.
func (s *Set) Search(text string) Search {
	q := Search{set: s, text: text, filed: s.always}
	if s.table != nil {
		s.table.mark(text, &q.present)
	}
	return q
}

// Next returns the index of the next expression that can match, or -1 after the last one.
// The order is arbitrary, and an expression with alternatives may be returned once for
// each of them.
func (q *Search) Next() int {
	for {
		for len(q.filed) > 0 {
			i := q.filed[0]
			q.filed = q.filed[1:]
			if q.set.literals[i].in(q.text) {
				return int(i)
			}
		}
		if q.set.table == nil {
			return -1
		}
		for q.word < len(q.present) && q.present[q.word] == 0 {
			q.word++
		}
		if q.word == len(q.present) {
			return -1
		}
		bit := bits.TrailingZeros64(q.present[q.word])
		q.present[q.word] &^= 1 << bit
		q.filed = q.set.table.slot(q.word, bit)
	}
}

// literal is a text that every match of an expression contains.
type literal struct {
	text  string
	first bool // the text must be at the start of the input
}

func (l *literal) in(text string) bool {
	if l.first {
		return strings.HasPrefix(text, l.text)
	}
	return strings.Contains(text, l.text)
}
