package patterns

import (
	"slices"
	"unicode/utf8"
)

// automaton is a deterministic automaton that searches for a regular expression.
type automaton struct {
	// A class has the characters that the expression treats alike.
	firsts  []rune   // the first character of each range: one range for each ASCII character, and then wider ones
	classOf []uint32 // for each range
	classes int

	next    []uint32 // the next state, indexed by state*classes + class
	accepts []bool   // for each state, whether a text that ends there matches

	// In the states from start up to busy, no match is in progress. They differ in what ^ and \b know about the last
	// character.
	busy  uint32
	idle  []uint32  // for each class, the state after such a character if no match is in progress
	skips [256]bool // the bytes that begin no match, except at the beginning of the text
}

// Every automaton has these states. Once it reaches "failed" or "matched", the rest of the text does not matter.
const (
	failed uint32 = iota
	matched
	start
)

// find reports whether a match begins at from or later. If so, none begins between from and earliest.
func (a *automaton) find(text string, from int) (earliest int, found bool) {
	state := start
	if from > 0 {
		state = a.idleAfter(text[from-1])
	}
	earliest = from
	for i := from; i < len(text) && state >= start; {
		if c := text[i]; c < utf8.RuneSelf {
			state, i = a.move(state, a.classOf[c]), i+1
		} else {
			r, width := utf8.DecodeRuneInString(text[i:])
			after, _ := slices.BinarySearch(a.firsts, r+1)
			state, i = a.move(state, a.classOf[after-1]), i+width
		}
		if start <= state && state < a.busy {
			for i < len(text) && a.skips[text[i]] { // faster than the table, because no lookup waits for the one before
				i++
			}
			state, earliest = a.idleAfter(text[i-1]), i
		}
	}
	return earliest, a.accepts[state]
}

func (a *automaton) move(state, class uint32) uint32 {
	return a.next[int(state)*a.classes+int(class)]
}

// idleAfter takes the last byte of a character. To ^ and \b, all characters beyond ASCII are alike.
func (a *automaton) idleAfter(c byte) uint32 { return a.idle[a.classOf[min(c, utf8.RuneSelf)]] }
