package valuelist

import (
	"bytes"
	"slices"
)

// substrings is the automaton of Aho and Corasick (CACM 18, 1975). Its states are the prefixes of the words, numbered by
// length, so the children of a state are consecutive. A state takes 10 bytes. State 0 is the empty prefix.
type substrings struct {
	last     []byte   // the last byte of each state
	children []uint32 // the first child of each state; the next entry is the end of its children
	fallback []uint32 // the longest proper suffix that is a state too
	found    []bool   // whether the state ends with a word
}

// Substrings returns a Set that matches every value in which one of the words occurs. It ignores the case of ASCII
// letters. No word may be empty.
func Substrings(words []string) Set {
	sorted := make([][]byte, len(words))
	for i, word := range words {
		sorted[i] = []byte(word)
		for at, c := range sorted[i] {
			sorted[i][at] = lower(c)
		}
	}
	slices.SortFunc(sorted, bytes.Compare)
	s := &substrings{last: []byte{0}, fallback: []uint32{0}, found: []bool{false}}
	// A level has, for each state of one length, the words that begin with it.
	for length, level := 0, [][][]byte{sorted}; len(level) > 0; length++ {
		var next [][][]byte
		for _, group := range level {
			next = s.addChildren(next, group, length)
		}
		level = next
	}
	s.children = append(s.children, uint32(len(s.last)))
	return s
}

// addChildren adds the children of the first state that has none yet, and appends their words to the next level.
func (s *substrings) addChildren(next [][][]byte, words [][]byte, length int) [][][]byte {
	state := len(s.children)
	s.children = append(s.children, uint32(len(s.last)))
	if s.found[state] { // a search ends here, so longer words do not matter
		return next
	}
	for len(words) > 0 {
		c, count, fallback := words[0][length], 1, uint32(0)
		for count < len(words) && words[count][length] == c {
			count++
		}
		if state > 0 {
			fallback = s.move(s.fallback[state], c)
		}
		s.last, s.fallback = append(s.last, c), append(s.fallback, fallback)
		s.found = append(s.found, len(words[0]) == length+1 || s.found[fallback])
		next, words = append(next, words[:count]), words[count:]
	}
	return next
}

func (s *substrings) Matches(value string) bool {
	state := uint32(0)
	for i := 0; i < len(value) && !s.found[state]; i++ {
		state = s.move(state, lower(value[i]))
	}
	return s.found[state]
}

func (s *substrings) move(state uint32, c byte) uint32 {
	for {
		first := s.children[state]
		if i := bytes.IndexByte(s.last[first:s.children[state+1]], c); i >= 0 {
			return first + uint32(i)
		}
		if state == 0 {
			return 0
		}
		state = s.fallback[state]
	}
}

func lower(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}
