package config

import (
	"cmp"
	"encoding"
	"fmt"
	"net/netip"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/goccy/go-yaml/ast"
)

// valueError says what is wrong with one value. The first %s in the message stands for the key.
type valueError struct{ code, message, hint string }

// reader sets v from a scalar's text.
type reader func(text string, v reflect.Value) *valueError

var (
	durationType = reflect.TypeFor[time.Duration]()
	unmarshaler  = reflect.TypeFor[encoding.TextUnmarshaler]()

	readers = map[reflect.Type]reader{
		durationType:                      readerOf(CodeDuration, parseDuration),
		reflect.TypeFor[Bytes]():          readerOf(CodeSize, parseSize),
		reflect.TypeFor[Share]():          readerOf(CodeShare, parseShare),
		reflect.TypeFor[netip.Addr]():     readerOf(CodeAddress, parseAddr),
		reflect.TypeFor[netip.AddrPort](): readerOf(CodeAddress, parseAddrPort),
		reflect.TypeFor[ServiceBind]():    readerOf(CodeAddress, parseServiceBind),
		reflect.TypeFor[netip.Prefix]():   readerOf(CodeNetwork, parsePrefix),
	}
	readBool, readFloat = readerOf(CodeType, parseBool), readerOf(CodeType, parseFloat)
)

// readerOf turns a parse function into a reader. The reader's errors have the given code, or CodeRange if the value is
// out of range.
func readerOf[T any](code string, parse func(string) (T, *scalarProblem)) reader {
	return func(text string, v reflect.Value) *valueError {
		value, problem := parse(text)
		switch {
		case problem == nil:
			v.Set(reflect.ValueOf(value).Convert(v.Type()))
			return nil
		case problem.outOfRange:
			return &valueError{CodeRange, problem.message, problem.hint}
		}
		return &valueError{code, problem.message, problem.hint}
	}
}

// scalarReader returns the reader for a type, or nil if the type is not a scalar.
func scalarReader(t reflect.Type) reader {
	if r, ok := readers[t]; ok {
		return r
	}
	if reflect.PointerTo(t).Implements(unmarshaler) {
		return readText
	}
	switch t.Kind() {
	case reflect.String:
		return readString
	case reflect.Bool:
		return readBool
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64,
		reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return readInt
	case reflect.Float64:
		return readFloat
	}
	return nil
}

// textOnly rejects numbers and booleans where text is expected, and quoted text where a number or boolean is expected.
func textOnly(n ast.Node, v reflect.Value, text string) (hint string, ok bool) {
	kind := kindOf(n)
	if v.Kind() == reflect.String && kind != "text" && scalarIsPlain(v.Type()) {
		return fmt.Sprintf("write %q", text), false
	}
	number := v.Kind() == reflect.Bool || v.CanInt() || v.CanUint() || v.CanFloat()
	if number && scalarIsPlain(v.Type()) && kind == "text" && quoted(n) {
		return fmt.Sprintf("write %s", text), false
	}
	return "", true
}

// scalarIsPlain reports whether a type is read as a plain YAML string, number or boolean, without a syntax of its own.
func scalarIsPlain(t reflect.Type) bool {
	_, own := readers[t]
	return !own && !reflect.PointerTo(t).Implements(unmarshaler)
}

// wanted returns a description of type t for error messages, for example "a whole number".
func wanted(t reflect.Type) string {
	switch {
	case t == durationType:
		return "a duration such as 30s"
	case t == reflect.TypeFor[Bytes]():
		return "a size such as 64KiB"
	case t == reflect.TypeFor[Share]():
		return "a percentage such as 20%"
	case t == reflect.TypeFor[Factor]():
		return "a factor such as 1.2x"
	case t == reflect.TypeFor[netip.Addr]():
		return "an IP address"
	case t == reflect.TypeFor[netip.AddrPort](), t == reflect.TypeFor[ServiceBind]():
		return "an address with a port"
	case t == reflect.TypeFor[netip.Prefix]():
		return "a network such as 10.0.0.0/8"
	case t.Kind() == reflect.String:
		return "text"
	case t.Kind() == reflect.Bool:
		return "true or false"
	case t.Kind() == reflect.Float64:
		return "a number"
	case t.Kind() >= reflect.Int && t.Kind() <= reflect.Uint64:
		return "a whole number"
	}
	return "a value"
}

func readString(text string, v reflect.Value) *valueError { v.SetString(text); return nil }

func readText(text string, v reflect.Value) *valueError {
	if err := v.Addr().Interface().(encoding.TextUnmarshaler).UnmarshalText([]byte(text)); err != nil {
		return &valueError{CodeText, "%s: " + err.Error(), ""}
	}
	return nil
}

func readInt(text string, v reflect.Value) *valueError {
	digits := strings.ReplaceAll(text, "_", "")
	n, err := strconv.ParseInt(digits, 10, 64)
	switch {
	case err != nil && !strings.Contains(err.Error(), "range"):
		return &valueError{CodeType, fmt.Sprintf("%%s is %q; it must be a whole number", text), ""}
	case err != nil || v.CanInt() && v.OverflowInt(n) || v.CanUint() && (n < 0 || v.OverflowUint(uint64(n))):
		return &valueError{CodeRange, fmt.Sprintf("%%s: %s is out of range", text), ""}
	case v.CanInt():
		v.SetInt(n)
	default:
		v.SetUint(uint64(n))
	}
	return nil
}

// compareValues orders two values of one numeric type.
func compareValues(a, b reflect.Value) int {
	switch {
	case a.CanInt():
		return cmp.Compare(a.Int(), b.Int())
	case a.CanUint():
		return cmp.Compare(a.Uint(), b.Uint())
	case a.CanFloat():
		return cmp.Compare(a.Float(), b.Float())
	}
	return 0
}

// UnmarshalText reads "200-299" or "200".
func (r *StatusRange) UnmarshalText(text []byte) (err error) {
	r.From, r.To, err = parseStatusRange(string(text))
	return err
}

// MarshalText writes "200-299" or "200".
func (r StatusRange) MarshalText() ([]byte, error) {
	if r.From == r.To {
		return strconv.AppendInt(nil, int64(r.From), 10), nil
	}
	return fmt.Appendf(nil, "%d-%d", r.From, r.To), nil
}

// UnmarshalText reads "200-299,404".
func (s *Statuses) UnmarshalText(text []byte) error {
	*s = nil
	for part := range strings.SplitSeq(string(text), ",") {
		var r StatusRange
		if err := r.UnmarshalText([]byte(strings.TrimSpace(part))); err != nil {
			return err
		}
		*s = append(*s, r)
	}
	return nil
}

// MarshalText writes "200-299,404".
func (s Statuses) MarshalText() ([]byte, error) {
	var parts []string
	for _, r := range s {
		text, _ := r.MarshalText() // never fails
		parts = append(parts, string(text))
	}
	return []byte(strings.Join(parts, ",")), nil
}

// Contains reports whether the status is in one of the ranges.
func (s Statuses) Contains(status int) bool {
	for _, r := range s {
		if r.Contains(status) {
			return true
		}
	}
	return false
}

// Contains reports whether the status is in the range.
func (r StatusRange) Contains(status int) bool { return r.From <= status && status <= r.To }
