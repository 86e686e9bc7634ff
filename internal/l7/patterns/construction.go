package patterns

import (
	"encoding/binary"
	"regexp/syntax"
	"slices"
	"unicode"
	"unicode/utf8"
)

// maxTransitions limits an automaton to 16 MiB.
const maxTransitions = 4 << 20

// newAutomaton builds the automaton for a valid expression by the subset construction (Aho et al., Compilers, section
// 3.7.1). It returns nil if there are too many states, or if it needs more steps.
func newAutomaton(expression string, steps int) (_ *automaton, needsMoreSteps bool) {
	steps -= len(expression) * stepsPerByte
	if steps < 0 {
		return nil, true
	}
	c := newConstruction(expression, steps)
	if c == nil {
		return nil, false
	}
	if !c.classify() {
		return nil, true
	}
	c.addIdleStates()
	// A list of words needs about one state for each instruction, and each .* in the list doubles that.
	maxStates := min(512+8*len(c.Inst), maxTransitions/len(c.classes))
	for state := int(start); state < len(c.states); state++ {
		c.addTransitions(c.states[state])
		if len(c.states) > maxStates || c.steps < 0 {
			return nil, len(c.states) <= maxStates
		}
	}
	c.findSkips()
	c.built.next = slices.Clone(c.built.next) // without spare capacity
	return c.built, false
}

// construction holds the compiled regexp program while its automaton is being built.
type construction struct {
	*syntax.Prog
	built   *automaton
	classes []class
	states  []subset
	numbers map[string]uint32 // the states, by the kind of the last character and all their instructions
	steps   int               // the work that may still be done

	seen []int // for each instruction, the last closure that visited it
	turn int   // the number of the current closure

	todo, all []uint32 // scratch space
	key       []byte
}

// class describes characters that an expression treats alike.
type class struct {
	readBy string // for each instruction, 1 if it matches these characters
	kind   rune   // a character that \b and (?m) treat like them
}

// subset is the set of instructions at which the program can continue in a state. It is stored as the difference to an
// earlier state, like the failure link of Aho and Corasick. So most transitions are copied from that state, and a list
// of words does not cost work for each word in each transition.
type subset struct {
	own    []uint32
	parent uint32 // has the other instructions; "failed" if there are none
	before rune   // the kind of the last character, or -1 at the beginning of the text
}

// stepsPerByte is the cost of parsing and compiling an expression.
const stepsPerByte = 50

// newConstruction returns nil if the expression is invalid.
func newConstruction(expression string, steps int) *construction {
	tree, err := syntax.Parse(expression, syntax.Perl)
	if err != nil {
		return nil
	}
	program, err := syntax.Compile(tree.Simplify())
	if err != nil {
		return nil
	}
	// Begin at an instruction to which no loop returns. Otherwise a*b would seem idle in the middle of a match.
	program.Inst = append(program.Inst, syntax.Inst{Op: syntax.InstNop, Out: uint32(program.Start)})
	program.Start = len(program.Inst) - 1
	return &construction{
		Prog: program, built: new(automaton), numbers: map[string]uint32{}, steps: steps, seen: make([]int, len(program.Inst)),
	}
}

// classify groups the characters into classes. It returns false if it needs more steps.
func (c *construction) classify() bool {
	a := c.built
	if !c.findRanges() {
		return false
	}
	looksAround := slices.ContainsFunc(c.Inst, func(inst syntax.Inst) bool {
		return inst.Op == syntax.InstEmptyWidth && syntax.EmptyOp(inst.Arg)&^(syntax.EmptyBeginText|syntax.EmptyEndText) != 0
	})
	numbers, readBy := map[class]int{}, make([]byte, len(c.Inst))
	for _, r := range a.firsts {
		clear(readBy)
		for pc := range c.Inst {
			if inst := &c.Inst[pc]; len(inst.Rune) > 0 && inst.MatchRune(r) {
				readBy[pc] = 1
			}
		}
		its := class{string(readBy), ' '}
		if looksAround && r == '\n' {
			its.kind = r
		} else if looksAround && syntax.IsWordChar(r) {
			its.kind = 'a'
		}
		if _, known := numbers[its]; !known {
			numbers[its] = len(c.classes)
			c.classes = append(c.classes, its)
		}
		a.classOf = append(a.classOf, uint32(numbers[its]))
	}
	a.classes = len(c.classes)
	return true
}

// findRanges lists each ASCII character, and each other character at which some instruction begins or ceases to match.
// It returns false if the steps do not suffice to try each of them with each instruction.
func (c *construction) findRanges() bool {
	var firsts []rune
	for r := range rune(utf8.RuneSelf + 1) {
		firsts = append(firsts, r)
	}
	for _, inst := range c.Inst {
		c.steps -= 4 * len(inst.Rune)
		if c.steps < 0 {
			return false
		}
		for i, r := range inst.Rune { // pairs of a first and a last character
			if r >= utf8.RuneSelf {
				firsts = append(firsts, r+rune(i%2))
			}
		}
		if len(inst.Rune) == 1 { // a literal, perhaps in any case
			for r := unicode.SimpleFold(inst.Rune[0]); ; r = unicode.SimpleFold(r) {
				if r >= utf8.RuneSelf {
					firsts = append(firsts, r, r+1)
				}
				if r == inst.Rune[0] {
					break
				}
			}
		}
	}
	slices.Sort(firsts)
	c.built.firsts = slices.Clone(slices.Compact(firsts))
	c.steps -= len(c.built.firsts) * len(c.Inst)
	return c.steps >= 0
}

// addIdleStates adds the states in which no match is in progress. For an expression that is anchored with ^, only start
// is such a state.
func (c *construction) addIdleStates() {
	a, first := c.built, []uint32{uint32(c.Start)}
	a.next, a.accepts = make([]uint32, int(start)*a.classes), []bool{failed: false, matched: true}
	a.idle = make([]uint32, a.classes)
	c.states = []subset{start: {own: first, before: -1}}
	if waiting, found := c.closure(first, ^syntax.EmptyBeginText); waiting != nil || found {
		for i, class := range c.classes {
			a.idle[i] = c.number(subset{own: first, before: class.kind})
		}
	}
	a.busy = uint32(len(c.states))
}

// addTransitions appends the next row to the automaton's table.
func (c *construction) addTransitions(s subset) {
	a := c.built
	_, found := c.closure(s.own, syntax.EmptyOpContext(s.before, -1))
	a.accepts = append(a.accepts, found || a.accepts[s.parent])
	var waiting []uint32
	for i, class := range c.classes {
		if i == 0 || class.kind != c.classes[i-1].kind {
			waiting, found = c.closure(s.own, syntax.EmptyOpContext(s.before, class.kind))
		}
		c.steps -= 2 + len(waiting)
		next := a.idle[i] // a match may begin at any character
		if s.parent != failed {
			next = a.move(s.parent, uint32(i))
		}
		var own []uint32
		for _, pc := range waiting {
			if class.readBy[pc] != 0 {
				own = append(own, c.Inst[pc].Out)
			}
		}
		if found {
			next = matched
		} else if next != matched && own != nil {
			next = c.number(subset{own, next, class.kind})
		}
		a.next = append(a.next, next)
	}
}

// number returns the state that has the instructions of s, and adds it if it is new.
func (c *construction) number(s subset) uint32 {
	c.all = append(c.all[:0], s.own...)
	for p := s.parent; p != failed; p = c.states[p].parent {
		c.all = append(c.all, c.states[p].own...)
	}
	c.steps -= 16 + 2*len(c.all)
	slices.Sort(c.all)
	c.key = append(c.key[:0], byte(s.before))
	last := uint32(0)
	for _, pc := range slices.Compact(c.all) {
		c.key, last = binary.AppendUvarint(c.key, uint64(pc-last)), pc
	}
	n, known := c.numbers[string(c.key)]
	if !known {
		n = uint32(len(c.states))
		c.numbers[string(c.key)], c.states = n, append(c.states, s)
	}
	return n
}

// closure starts at the given instructions, and follows the program as far as it can without consuming input. It
// returns the instructions at which it stopped because they need a character, and whether it reached a match. The
// second argument says which assertions, such as ^ or $, hold at the current position.
func (c *construction) closure(from []uint32, holds syntax.EmptyOp) (waiting []uint32, found bool) {
	c.turn++
	c.steps -= 4
	for c.todo = append(c.todo, from...); len(c.todo) > 0; c.steps-- {
		pc := c.todo[len(c.todo)-1]
		c.todo = c.todo[:len(c.todo)-1]
		if c.seen[pc] == c.turn {
			continue
		}
		c.seen[pc] = c.turn
		switch inst := &c.Inst[pc]; inst.Op {
		case syntax.InstFail:
		case syntax.InstMatch:
			found = true
		case syntax.InstAlt, syntax.InstAltMatch:
			c.todo = append(c.todo, inst.Arg, inst.Out)
		case syntax.InstCapture, syntax.InstNop:
			c.todo = append(c.todo, inst.Out)
		case syntax.InstEmptyWidth:
			if syntax.EmptyOp(inst.Arg)&^holds == 0 {
				c.todo = append(c.todo, inst.Out)
			}
		default:
			waiting = append(waiting, pc)
		}
	}
	return waiting, found
}

// findSkips finds the ASCII characters that lead from every idle state to an idle one.
func (c *construction) findSkips() {
	a := c.built
	for r, class := range a.classOf[:utf8.RuneSelf] {
		a.skips[r] = true
		for state := start + 1; state < a.busy; state++ {
			a.skips[r] = a.skips[r] && a.move(state, class) == a.idle[class]
		}
	}
}
