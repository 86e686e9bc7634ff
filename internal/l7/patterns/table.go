package patterns

import (
	"math/bits"
	"regexp/syntax"
)

// table is a hash table that maps trigrams to the expressions that require them. It has only 4 096 slots, so a search
// can keep one bit per slot on its stack.
type table struct {
	used   [slots / 64]uint64 // slots with expressions
	before [slots / 64]uint16 // for each word of the bitmap above, how many bits are set in earlier words
	start  []int32            // the i-th used slot holds the expressions filed[start[i]:start[i+1]]
	filed  []int32            // expressions, in the order of their slots
}

const (
	slotBits = 12
	slots    = 1 << slotBits
)

// trigram is a case-insensitive hash of three consecutive bytes. It serves as a slot number in the table.
type trigram uint16

func hash(three uint32) trigram {
	return trigram((three & 0xffffff) * 0x9e3779b1 >> (32 - slotBits))
}

// fold converts an ASCII letter to lower case. It also changes some other bytes, such as '[' to '{'. That is harmless:
// a search may find extra candidates, but never misses one.
func fold(c byte) byte { return c | 0x20 }

// newTable builds the table. The second result lists the expressions that require no trigram, and so must always be
// tried.
func newTable(trees []*syntax.Regexp) (t *table, always []int32) {
	var counts [slots]int
	for _, tree := range trees {
		w := walk{seen: func(g trigram) { counts[g]++ }}
		w.required(tree)
	}
	t = new(table)
	bySlot := map[trigram][]int32{}
	for i, tree := range trees {
		w := walk{counts: &counts}
		grams := w.required(tree)
		if len(grams) == 0 {
			always = append(always, int32(i))
		}
		for _, g := range grams {
			bySlot[g] = append(bySlot[g], int32(i))
			t.used[g/64] |= 1 << (g % 64)
		}
	}
	for word, used := range t.used {
		t.before[word] = uint16(len(t.start))
		for ; used != 0; used &= used - 1 {
			t.start = append(t.start, int32(len(t.filed)))
			t.filed = append(t.filed, bySlot[trigram(word*64+bits.TrailingZeros64(used))]...)
		}
	}
	t.start = append(t.start, int32(len(t.filed)))
	return t, always
}

// mark looks up every trigram of a text, and sets its bit in the given bitmap if its slot holds any expressions.
func (t *table) mark(text string, present *[slots / 64]uint64) {
	if len(text) < 3 {
		return
	}
	three := uint32(fold(text[0]))<<8 | uint32(fold(text[1]))
	for i := 2; i < len(text); i++ {
		three = three<<8 | uint32(fold(text[i]))
		g := hash(three)
		present[g/64] |= 1 << (g % 64)
	}
	for i := range present {
		present[i] &= t.used[i]
	}
}

// slot returns the expressions of a used slot.
func (t *table) slot(word, bit int) []int32 {
	i := int(t.before[word]) + bits.OnesCount64(t.used[word]&(1<<bit-1))
	return t.filed[t.start[i]:t.start[i+1]]
}
