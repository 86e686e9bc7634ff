package control

import (
	"encoding/json"
	"fmt"
	"reflect"
	"unicode/utf8"
)

// Bounds of a decoded message.
const (
	maxDecoded = 64 << 20 // total bytes in the elements of its slices and maps
	maxDepth   = 32       // nesting depth of arrays and objects
)

// decode is json.Unmarshal for untrusted text from another process. It first computes how much memory the result would
// need, because ten bytes of JSON can decode to a 4 KiB slice element. Every error wraps ErrInvalid.
func decode(text []byte, into any) error {
	// Reject invalid UTF-8, because decoding would expand each invalid byte to a three-byte replacement character.
	if !utf8.Valid(text) {
		return fmt.Errorf("%w: it is not UTF-8", ErrInvalid)
	}
	var sizes elementSizes
	sizes.add(reflect.TypeOf(into), 0)
	if err := sizes.check(text); err != nil {
		return err
	}
	if err := json.Unmarshal(text, into); err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return nil
}

// elementSizes is used to estimate how much memory decoding a JSON text will take. For each nesting depth, it holds the
// worst-case size in bytes of one array element and of one object member. Field names are ignored, so a sender cannot
// evade the limit by spelling a name differently.
type elementSizes [maxDepth]struct{ array, object int }

// add records the element sizes of the slices and maps in type t, which appears at the given depth. It returns the
// total size of the values that t reaches through pointers.
func (s *elementSizes) add(t reflect.Type, depth int) (indirect int) {
	if depth == maxDepth {
		return 0
	}
	element := func(depth int) int { return int(t.Elem().Size()) + s.add(t.Elem(), depth) }
	switch t.Kind() {
	case reflect.Pointer:
		return element(depth)
	case reflect.Array:
		return t.Len() * s.add(t.Elem(), depth+1)
	case reflect.Slice:
		s[depth].array = max(s[depth].array, element(depth+1))
	case reflect.Map:
		s[depth].object = max(s[depth].object, int(t.Key().Size())+element(depth+1))
	case reflect.Struct:
		for f := range t.Fields() {
			// JSON treats the fields of an embedded struct as members of the outer object, unless a tag gives the
			// struct a name.
			if f.Anonymous {
				indirect += s.add(f.Type, depth)
			}
			isInlined := f.Anonymous && f.Type.Kind() == reflect.Struct && f.Tag == ""
			if !isInlined && (f.Anonymous || f.IsExported()) {
				indirect += s.add(f.Type, depth+1)
			}
		}
	}
	return indirect
}

// check rejects a text that exceeds maxDecoded or maxDepth. It leaves the syntax to json.Unmarshal,
// which checks all of it before it decodes anything.
func (s *elementSizes) check(text []byte) error {
	var open [maxDepth + 1]int // for each depth, the element size of the open array or object
	depth, total := 0, 0
	for i := 0; i < len(text); i++ {
		switch c := text[i]; c {
		case '"':
			for i++; i < len(text) && text[i] != '"'; i++ {
				if text[i] == '\\' {
					i++
				}
			}
		case '[', '{':
			if depth == maxDepth {
				return fmt.Errorf("%w: it has more than %d levels", ErrInvalid, maxDepth)
			}
			size := s[depth].array
			if c == '{' {
				size = s[depth].object
			}
			depth++
			open[depth] = size
			total += size
		case ',':
			total += open[depth]
		case ']', '}':
			depth = max(depth-1, 0)
		}
		if total > maxDecoded {
			return fmt.Errorf("%w: its elements need more than %d MiB", ErrInvalid, maxDecoded>>20)
		}
	}
	return nil
}
