package patterns

import (
	"regexp/syntax"
	"unicode"
	"unicode/utf8"
)

// walk traverses a regexp's syntax tree to find trigrams (three-byte sequences) that every match must contain.
type walk struct {
	seen   func(trigram) // called for each trigram; may be nil
	counts *[slots]int   // how many expressions contain each trigram; nil until counted
	run    []byte        // the consecutive literal bytes that the walk has just passed, in lower case
	best   []trigram     // the best result so far for the subexpression being walked; see walk.required
}

// maxAlternatives limits the trigrams under which an expression is stored.
const maxAlternatives = 16

// required returns a set of trigrams such that every match contains at least one of them. It prefers trigrams that few
// other expressions contain. The result is empty if there is no such set.
func (w *walk) required(tree *syntax.Regexp) []trigram {
	run, best := w.run, w.best
	w.run, w.best = nil, nil
	w.add(tree)
	found := w.best
	w.run, w.best = run, best
	return found
}

// add processes a subexpression as the next element of the current concatenation.
func (w *walk) add(tree *syntax.Regexp) {
	switch tree.Op {
	case syntax.OpLiteral:
		for _, r := range tree.Rune {
			w.literal(r, tree.Flags&syntax.FoldCase != 0)
		}
	case syntax.OpConcat, syntax.OpCapture:
		for _, sub := range tree.Sub {
			w.add(sub)
		}
	case syntax.OpPlus:
		w.run = nil
		w.offer(w.required(tree.Sub[0]))
	case syntax.OpAlternate:
		w.run = nil
		w.offer(w.anyOf(tree.Sub))
	case syntax.OpEmptyMatch, syntax.OpBeginText, syntax.OpEndText, syntax.OpBeginLine, syntax.OpEndLine,
		syntax.OpWordBoundary, syntax.OpNoWordBoundary: // these consume no input, so w.run continues
	default:
		w.run = nil
	}
}

// anyOf handles an alternation such as abc|def. It returns the required trigrams of all branches together. It returns
// nil if some branch has no required trigram, or if there are more than maxAlternatives.
func (w *walk) anyOf(trees []*syntax.Regexp) []trigram {
	var all []trigram
	whole := true
	for _, tree := range trees {
		grams := w.required(tree)
		whole = whole && len(grams) > 0
		all = append(all, grams...)
	}
	if !whole || len(all) > maxAlternatives {
		return nil
	}
	return all
}

// literal appends a literal character to w.run. Trigrams are built from ASCII only, so a character that can match
// anything else ends the run. That includes the k in (?i)k, which also matches the Kelvin sign.
func (w *walk) literal(r rune, anyCase bool) {
	if r >= utf8.RuneSelf || anyCase && !foldsToASCII(r) {
		w.run = nil
		return
	}
	w.run = append(w.run, fold(byte(r)))
	if n := len(w.run); n >= 3 {
		g := hash(uint32(w.run[n-3])<<16 | uint32(w.run[n-2])<<8 | uint32(w.run[n-1]))
		if w.seen != nil {
			w.seen(g)
		}
		w.offer([]trigram{g})
	}
}

func foldsToASCII(r rune) bool {
	for other := unicode.SimpleFold(r); other != r; other = unicode.SimpleFold(other) {
		if other >= utf8.RuneSelf {
			return false
		}
	}
	return true
}

// offer replaces w.best with the given trigrams if they are rarer, meaning that fewer expressions contain them.
func (w *walk) offer(grams []trigram) {
	if len(grams) > 0 && (w.best == nil || w.weight(grams) < w.weight(w.best)) {
		w.best = grams
	}
}

func (w *walk) weight(grams []trigram) int {
	if w.counts == nil {
		return len(grams)
	}
	sum := 0
	for _, g := range grams {
		sum += w.counts[g]
	}
	return sum
}

// literalOf returns literal text that every match must contain. That is the text after a leading ^ if there is any, and
// otherwise the longest literal at the top level of the expression.
func literalOf(tree *syntax.Regexp) literal {
	for tree.Op == syntax.OpCapture {
		tree = tree.Sub[0]
	}
	parts := []*syntax.Regexp{tree}
	if tree.Op == syntax.OpConcat {
		parts = tree.Sub
	}
	if len(parts) > 1 && parts[0].Op == syntax.OpBeginText && isExact(parts[1]) {
		return literal{text: string(parts[1].Rune), first: true}
	}
	var longest literal
	for _, part := range parts {
		if isExact(part) && len(string(part.Rune)) > len(longest.text) {
			longest.text = string(part.Rune)
		}
	}
	return longest
}

// isExact reports whether a tree matches a single sequence of bytes. A literal with U+FFFD does not qualify, because
// that character also matches invalid UTF-8.
func isExact(tree *syntax.Regexp) bool {
	if tree.Op != syntax.OpLiteral || tree.Flags&syntax.FoldCase != 0 {
		return false
	}
	for _, r := range tree.Rune {
		if r == utf8.RuneError {
			return false
		}
	}
	return true
}
