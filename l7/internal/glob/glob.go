// Package glob compares the names of headers and parameters with patterns such as x-b3-*.
//
// The case of letters does not matter, and all punctuation is equal, because some backends read x_b3.flags as
// x-b3-flags. A List never changes, and may be used concurrently.
package glob

import "bytes"

// List has patterns, each as the pieces between its stars.
type List [][][]byte

// New compiles patterns, in which * stands for any text.
func New(patterns []string) (l List) {
	for _, p := range patterns {
		pieces := bytes.Split([]byte(p), []byte("*"))
		for i, piece := range pieces {
			pieces[i] = fold(nil, string(piece))
		}
		l = append(l, pieces)
	}
	return l
}

// Matches reports whether a pattern matches the whole name. It allocates only for a name of more than 128 bytes.
func (l List) Matches(name string) bool {
	var memory [128]byte
	folded := fold(memory[:0], name)
	for _, pieces := range l {
		if matches(pieces, folded) {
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

func fold(dst []byte, name string) []byte {
	for i := range len(name) {
		switch c := name[i]; {
		case 'a' <= c|0x20 && c|0x20 <= 'z':
			dst = append(dst, c|0x20)
		case '0' <= c && c <= '9', c >= 0x80:
			dst = append(dst, c)
		default:
			dst = append(dst, '-')
		}
	}
	return dst
}
