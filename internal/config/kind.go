package config

import (
	"net/netip"
	"reflect"
	"strconv"
	"strings"
)

// kindText describes the type of a key's value for the reference, with unit, bounds and choices, such as "duration, 1s
// to 24h".
func kindText(t reflect.Type, f field) string {
	text := plainKind(t, f)
	switch {
	case f.one != nil:
	case f.low == "":
	case t.Kind() == reflect.String:
		text += ", " + f.low + " to " + f.high
		if !strings.HasSuffix(f.high, "B") {
			text += " bytes"
		}
	case t.Kind() == reflect.Slice:
		text += ", at most " + f.high
	case t.Kind() == reflect.Map:
		text += ", " + f.low + " to " + f.high + " entries"
	default:
		text += ", " + f.low + " to " + f.high
	}
	for _, word := range keys(f.words) {
		text += ", or " + word
	}
	return text
}

func plainKind(t reflect.Type, f field) string {
	switch {
	case t.Kind() == reflect.Pointer:
		return plainKind(t.Elem(), f)
	case t == reflect.TypeFor[Node]():
		return "any value"
	case t == reflect.TypeFor[File]():
		return "file name"
	case t == reflect.TypeFor[Source]():
		return "URL or file name"
	case t.Kind() == reflect.Slice && scalarReader(t) == nil:
		if f.by != "" {
			return "mapping by name"
		}
		switch {
		case f.one != nil:
			return "list of " + strings.Join(f.one, ", ")
		case t.Elem() == reflect.TypeFor[netip.Prefix](), t.Elem() == reflect.TypeFor[Network]():
			return "list of networks"
		}
		return "list"
	case f.one != nil:
		last := len(f.one) - 1
		if last == 0 {
			return f.one[0]
		}
		return strings.Join(f.one[:last], ", ") + " or " + f.one[last]
	case scalarReader(t) == nil:
		return "mapping"
	}
	return scalarKind(t)
}

func scalarKind(t reflect.Type) string {
	switch t {
	case durationType:
		return "duration"
	case reflect.TypeFor[Bytes]():
		return "size"
	case reflect.TypeFor[Share]():
		return "percentage"
	case reflect.TypeFor[Factor]():
		return "factor"
	case reflect.TypeFor[Statuses]():
		return "status codes"
	case reflect.TypeFor[PortRange]():
		return "port or range of ports"
	case reflect.TypeFor[netip.Addr]():
		return "IP address"
	case reflect.TypeFor[netip.AddrPort]():
		return "IP address with port"
	case reflect.TypeFor[ServiceBind]():
		return "IP address with port or range of ports"
	case reflect.TypeFor[netip.Prefix]():
		return "network"
	}
	switch t.Kind() {
	case reflect.Bool:
		return "true or false"
	case reflect.Int, reflect.Uint32:
		return "integer"
	case reflect.Float64:
		return "number"
	}
	return "text"
}

// presetOf returns a key's default as a JSON value. It returns nil if there is no default, or if only the field's
// comment describes the default.
func presetOf(t reflect.Type, f field) any {
	preset := f.preset
	if preset == "" {
		preset = zeroText(t, f)
	}
	switch {
	case preset == "":
		return nil
	case t.Kind() == reflect.Bool:
		return preset == "true"
	case t.Kind() == reflect.Slice && t != reflect.TypeFor[Statuses]():
		return strings.Split(preset, ",")
	case t.Kind() == reflect.Int:
		if n, err := strconv.Atoi(preset); err == nil {
			return n
		}
	}
	return preset
}

// zeroText returns the zero value as written in a document, or "" if a document cannot express that value.
func zeroText(t reflect.Type, f field) string {
	scalar := t.Kind() != reflect.String && t.Kind() != reflect.Slice && scalarReader(t) != nil
	for word, value := range f.words {
		if scalar && strings.HasPrefix(value, "0") {
			return word
		}
	}
	switch {
	case t.Kind() == reflect.Bool:
		return "false"
	case scalar && strings.HasPrefix(f.low, "0"):
		return f.low
	}
	return ""
}
