package config

import (
	"fmt"
	"net/netip"
	"regexp/syntax"
	"slices"
	"strings"
)

// This file analyses the host conditions of routes. It guesses what an invalid condition was meant to be, and finds
// broader conditions that include a given one, such as *.example for a.example.

// isHostPattern reports whether s can appear in a Host header. It does not handle IPv6 addresses.
func isHostPattern(s string) bool {
	return s != "" && s != "_" && len(s) <= 253 && !strings.HasPrefix(s, ".") && !strings.Contains(s, "..") &&
		!strings.ContainsFunc(s, func(r rune) bool {
			return !('a' <= r && r <= 'z' || '0' <= r && r <= '9' || strings.ContainsRune("-._~!$&'()+;=", r))
		})
}

// hostPatternHint guesses what was meant by a host that can't be matched.
func hostPatternHint(name string) string {
	_, err := netip.ParseAddr(name)
	switch {
	case err == nil:
		return fmt.Sprintf("write %q", "["+name+"]")
	case strings.Contains(name, "*"):
		return "a wildcard is *.NAME or NAME.*; write ~REGEX for other patterns"
	case strings.ContainsFunc(name, func(r rune) bool { return r > 0x7e }):
		return "write it in its DNS form, xn--..."
	case strings.Contains(name, ":"):
		return "hosts are matched without their port"
	}
	return ""
}

// hostPatternProblem says why a regular expression, or one of its alternatives, matches no host.
func hostPatternProblem(pattern string) (problem, hint string) {
	parsed, err := syntax.Parse(pattern, syntax.Perl)
	switch {
	case err != nil && strings.HasPrefix(pattern, "*"):
		return "does not compile", "write ~" + strings.TrimSpace(pattern[1:]) + " in lower case"
	case err != nil:
		return "does not compile: " + regexpProblem(err), LookaroundHint(pattern)
	}
	for literal := range literals(parsed) {
		switch text := string(literal.Rune); {
		case literal.Flags&syntax.FoldCase == 0 && text != strings.ToLower(text):
			return "has capitals, but hosts are compared in lower case", "write " + strings.ToLower(text)
		case strings.ContainsAny(text, "/ ") || strings.Contains(text, ":") && !strings.Contains(pattern, `\[`):
			return "has " + quote(text) + ", which cannot appear in a host", "write the host without spaces, scheme, port or path"
		}
	}
	return "", ""
}

// coversHosts reports whether the first list matches every host name that the second list matches. An empty list
// matches all names.
func coversHosts(wide, narrow []string) bool {
	isOther := func(host string) bool {
		return !slices.ContainsFunc(WiderHosts(host), func(wider string) bool { return slices.Contains(wide, wider) })
	}
	return len(wide) == 0 || len(narrow) > 0 && !slices.ContainsFunc(narrow, isOther)
}

// WiderHosts returns the host conditions that are at least as broad as the given one. For a.example, these include
// *.example and a.*. For a regular expression, it returns only the expression itself and the empty condition.
func WiderHosts(host string) []string {
	if host == "" {
		return []string{""}
	}
	wider := []string{"", host}
	for i := range len(host) {
		if host[i] != '.' || host[0] == '~' {
			continue
		}
		if !strings.HasSuffix(host, "*") {
			wider = append(wider, "*"+host[i:])
		}
		if host[0] != '*' {
			wider = append(wider, host[:i]+".*")
		}
	}
	return wider
}
