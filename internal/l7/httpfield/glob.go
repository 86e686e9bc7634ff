package httpfield

import (
	"bytes"
	"strings"
)

// This file compares the names of headers and parameters with patterns such as x-b3-*.
//
// The case of letters does not matter, and all punctuation is equal, because some backends read x_b3.flags as
// x-b3-flags. Globs never change, and may be used concurrently.

// Globs is a list of compiled name patterns.
type Globs []pattern

type pattern struct {
	pieces [][]byte // the literal texts between the "*" wildcards
	// letters is a bit mask of the characters that a matching name must contain. It rules out most names with a single
	// comparison.
	letters uint64
}

// NewGlobs compiles patterns, in which * stands for any text.
func NewGlobs(patterns []string) (l Globs) {
	for _, p := range patterns {
		var compiled pattern
		for text := range strings.SplitSeq(p, "*") {
			piece, letters := fold(nil, text)
			compiled.pieces, compiled.letters = append(compiled.pieces, piece), compiled.letters|letters
		}
		l = append(l, compiled)
	}
	return l
}

// Matches reports whether a pattern matches the whole name. It allocates only for a name of more than 128 bytes.
func (l Globs) Matches(name string) bool {
	var memory [128]byte
	folded, letters := fold(memory[:0], name)
	for i := range l {
		if p := &l[i]; p.letters&^letters == 0 && matches(p.pieces, folded) {
			return true
		}
	}
	return false
}

func matches(pieces [][]byte, name []byte) bool {
	last := len(pieces) - 1
	if last == 0 {
		return bytes.Equal(name, pieces[0])
	}
	name, ok := bytes.CutPrefix(name, pieces[0])
	for i := 1; ok && i < last; i++ {
		_, name, ok = bytes.Cut(name, pieces[i])
	}
	return ok && bytes.HasSuffix(name, pieces[last])
}

// fold appends the canonical spelling of a name, with lower-case letters and "-" for all punctuation. letters is a bit
// mask of the characters in that spelling.
func fold(dst []byte, name string) (_ []byte, letters uint64) {
	for i := range len(name) {
		c := name[i]
		if 'a' <= c|0x20 && c|0x20 <= 'z' {
			c |= 0x20
		} else if (c < '0' || c > '9') && c < 0x80 {
			c = '-'
		}
		dst, letters = append(dst, c), letters|1<<(c%64)
	}
	return dst, letters
}
