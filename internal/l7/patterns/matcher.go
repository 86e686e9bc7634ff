package patterns

import (
	"math/bits"
	"regexp"
	"regexp/syntax"
	"sync/atomic"
	"unicode/utf8"
)

// Matcher is a regular expression that matches ASCII text with one table lookup per byte, using a deterministic
// automaton. Package regexp has no such automaton, and takes 0.3 to 1 µs even for a short pattern. Matcher falls back
// to package regexp for non-ASCII text, and for expressions that are large or contain \b or (?m). A Matcher may be used
// concurrently.
type Matcher struct {
	*regexp.Regexp

	// wait counts down with each call to MatchString. The call that brings it to -1 builds the automaton.
	wait      atomic.Int64
	automaton atomic.Pointer[automaton]
}

// ranksPerCall is roughly how many automata a single request builds if it tries every expression. Matchers of rank 0 to
// 3 build their automata on the first call to MatchString, ranks 4 to 7 on the second call, and so on. See Compile.
const ranksPerCall = 4

// Compile is like regexp.Compile. The automaton is built later, on demand, because most routes in a large configuration
// never get a request. A request that tries thousands of expressions must not build all their automata at once, so the
// rank staggers that work: a Matcher with a higher rank waits for more calls to MatchString. As the rank, pass the
// expression's approximate position in the configuration.
func Compile(expression string, rank int) (*Matcher, error) {
	re, err := regexp.Compile(expression)
	if err != nil {
		return nil, err
	}
	m := &Matcher{Regexp: re}
	m.wait.Store(int64(rank / ranksPerCall))
	return m, nil
}

// MatchString returns the same result as regexp.Regexp.MatchString. Only the call that builds the automaton allocates.
func (m *Matcher) MatchString(text string) bool {
	if m.wait.Load() >= 0 && m.wait.Add(-1) == -1 {
		m.automaton.Store(newAutomaton(m.String()))
	}
	a, state := m.automaton.Load(), start
	if a == nil {
		return m.Regexp.MatchString(text)
	}
	for i := 0; i < len(text) && state >= start; i++ {
		if text[i] >= utf8.RuneSelf {
			return m.Regexp.MatchString(text)
		}
		state = int(a.next[state*a.classes+int(a.classOf[text[i]])])
	}
	return a.accepts[state]
}

// automaton is the result of the subset construction (Aho et al., Compilers, section 3.7.1).
type automaton struct {
	classOf [utf8.RuneSelf]uint8 // groups the bytes that the expression treats alike into classes
	classes int
	next    []uint8 // the next state, indexed by state*classes + class
	accepts []bool  // for each state, whether a text that ends there matches
}

// Every automaton has these states. Once it reaches "failed" or "matched", the rest of the text does not matter.
const (
	failed int = iota
	matched
	start
)

// These limits keep the time to build an automaton within about 1 ms, because it is built on an event loop.
const (
	maxInstructions = 256
	maxStates       = 128
	maxSteps        = 50_000
)

// subset is a set of instructions in a compiled regexp program, with one bit per instruction.
type subset [maxInstructions / 64]uint64

func (s *subset) has(pc uint32) bool { return s[pc/64]>>(pc%64)&1 != 0 }
func (s *subset) add(pc uint32)      { s[pc/64] |= 1 << (pc % 64) }

// construction holds the compiled regexp program while its automaton is being built.
type construction struct {
	*syntax.Prog
	steps int
}

// newAutomaton builds the automaton for a valid expression. It returns nil if the expression is too large or is not
// supported; see Matcher.
func newAutomaton(expression string) *automaton {
	c := newConstruction(expression)
	if c == nil {
		return nil
	}
	a := &automaton{accepts: []bool{failed: false, matched: true}}
	readers := c.classify(a)
	a.next = make([]uint8, start*a.classes)
	// Each state is the set of instructions at which the program can continue after the input so far. Every state
	// includes the start instruction, because a match may begin at any byte.
	var first subset
	first.add(uint32(c.Start))
	states, numbers := []subset{start: first}, map[subset]int{}
	if waiting, found := c.closure(first, syntax.EmptyEndText); waiting == (subset{}) && !found {
		numbers[first] = failed
	}
	for state, place := start, syntax.EmptyBeginText; state < len(states); state, place = state+1, 0 {
		waiting, found := c.closure(states[state], place)
		_, foundAtEnd := c.closure(states[state], place|syntax.EmptyEndText)
		a.accepts = append(a.accepts, foundAtEnd)
		for _, reader := range readers {
			next := c.advance(first, waiting, reader)
			number, known := numbers[next]
			if found {
				number = matched
			} else if !known {
				number, numbers[next], states = len(states), len(states), append(states, next)
			}
			a.next = append(a.next, uint8(number))
		}
		if len(states) > maxStates || c.steps > maxSteps {
			return nil
		}
	}
	return a
}

func newConstruction(expression string) *construction {
	tree, err := syntax.Parse(expression, syntax.Perl)
	if err != nil {
		return nil
	}
	program, err := syntax.Compile(tree.Simplify())
	if err != nil || len(program.Inst) > maxInstructions {
		return nil
	}
	for _, inst := range program.Inst {
		if inst.Op == syntax.InstEmptyWidth && syntax.EmptyOp(inst.Arg)&^(syntax.EmptyBeginText|syntax.EmptyEndText) != 0 {
			return nil
		}
	}
	return &construction{Prog: program}
}

// classify groups the bytes into classes and stores them in a.classOf. For each class, it returns the instructions that
// match its bytes.
func (c *construction) classify(a *automaton) (readers []subset) {
	classes := map[subset]int{}
	for b := range a.classOf {
		var reader subset
		for pc := range c.Inst {
			if inst := &c.Inst[pc]; len(inst.Rune) > 0 && inst.MatchRune(rune(b)) {
				reader.add(uint32(pc))
			}
		}
		if _, known := classes[reader]; !known {
			classes[reader], readers = len(readers), append(readers, reader)
		}
		a.classOf[b] = uint8(classes[reader])
	}
	a.classes = len(readers)
	return readers
}

// closure starts at the given instructions, and follows the program as far as it can without consuming input. It
// returns the instructions at which it stopped because they need a byte, and whether it reached a match. The second
// argument says which assertions, such as ^ or $, hold at the current position.
func (c *construction) closure(from subset, place syntax.EmptyOp) (waiting subset, found bool) {
	var seen subset
	var visit func(pc uint32)
	visit = func(pc uint32) {
		c.steps++
		if seen.has(pc) {
			return
		}
		seen.add(pc)
		switch inst := &c.Inst[pc]; inst.Op {
		case syntax.InstFail:
		case syntax.InstMatch:
			found = true
		case syntax.InstAlt, syntax.InstAltMatch:
			visit(inst.Out)
			visit(inst.Arg)
		case syntax.InstCapture, syntax.InstNop:
			visit(inst.Out)
		case syntax.InstEmptyWidth:
			if syntax.EmptyOp(inst.Arg)&^place == 0 {
				visit(inst.Out)
			}
		default:
			waiting.add(pc)
		}
	}
	from.each(visit)
	return waiting, found
}

// advance simulates reading one byte. An instruction consumes the byte if it needs input (it is in "waiting") and
// accepts this byte (it is in "reader"). advance returns the set "next" plus the successors of those instructions.
func (c *construction) advance(next, waiting, reader subset) subset {
	for i := range waiting {
		waiting[i] &= reader[i]
	}
	c.steps++
	waiting.each(func(pc uint32) { c.steps++; next.add(c.Inst[pc].Out) })
	return next
}

func (s *subset) each(f func(pc uint32)) {
	for i, word := range s {
		for ; word != 0; word &= word - 1 {
			f(uint32(i*64 + bits.TrailingZeros64(word)))
		}
	}
}
