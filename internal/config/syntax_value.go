package config

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// This file analyses the lists of values that a route accepts for a header, a parameter or a cookie. A value that
// begins with "~" is a pattern, and an empty list requires that the name is absent.

// anyValue is the pattern that matches every value.
const anyValue = "~"

// valueProblem says why a value does not mean what it seems to, and what to write instead. The results are "" if the
// value is fine.
func valueProblem(value string) (problem, hint string) {
	pattern, isPattern := strings.CutPrefix(value, "~")
	literal := "; the text itself is '~^" + regexp.QuoteMeta(value) + "$'"
	switch {
	case value == "":
		return "is empty, so it would match every client that sends the bare name", "write '~^$' if that is intended"
	case isPattern && strings.HasPrefix(pattern, "*"):
		return "does not compile", "write ~(?i)" + strings.TrimSpace(pattern[1:])
	case isPattern:
		if _, err := regexp.Compile(pattern); err != nil {
			return "does not compile: " + strings.TrimPrefix(err.Error(), "error parsing regexp: "), LookaroundHint(pattern)
		}
	case strings.HasPrefix(value, "!~"):
		return "is not a negation", "write not: with '" + value[1:] + "'" + literal
	case value == "*":
		return "is not a wildcard", "write true for any value" + literal
	case strings.HasPrefix(value, "^"), strings.Contains(value, ".*"):
		return "looks like a regular expression, but is compared literally", "write '~" + value + "'" + literal
	case value != "*/*" && (strings.HasPrefix(value, "*") || strings.HasSuffix(value, "*")):
		return "has a *, which is not a wildcard here", "write '~^" +
			strings.ReplaceAll(regexp.QuoteMeta(value), `\*`, ".*") + "$'" + literal
	}
	return "", ""
}

// coversValues reports whether the first set of conditions accepts every request that the second set accepts. It does
// not try to work out whether one regular expression includes another.
func coversValues[L ~[]string](wide, narrow map[string]L) bool {
	for name, accepted := range wide {
		values, ok := narrow[name]
		isOther := func(v string) bool { return !acceptsValue(accepted, v) }
		if !ok || (len(values) == 0) != (len(accepted) == 0) || slices.ContainsFunc(values, isOther) {
			return false
		}
	}
	return true
}

func acceptsValue(list []string, value string) bool {
	return slices.ContainsFunc(list, func(one string) bool {
		if one == value || one == anyValue {
			return true
		}
		if _, isFile := AsValueFile(value); isFile || !strings.HasPrefix(one, "~") || strings.HasPrefix(value, "~") {
			return false
		}
		matches, _ := regexp.MatchString(one[1:], value) // valueProblem has checked that the pattern compiles
		return matches
	})
}

// valuesText formats a list as it is written in YAML. Different lists give different texts.
func valuesText(list []string) string {
	list = slices.Clone(list)
	for i := range list {
		if f, ok := AsValueFile(list[i]); ok {
			list[i] = f.String()
		}
	}
	switch {
	case len(list) == 0:
		return "false"
	case len(list) > 1:
		return fmt.Sprintf("%q", list)
	case list[0] == anyValue:
		return "true"
	case list[0] == "true", list[0] == "false", strings.HasPrefix(list[0], "["), strings.HasPrefix(list[0], `"`):
		return strconv.Quote(list[0])
	}
	return list[0]
}
