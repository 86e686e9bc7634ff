package config

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file analyses the path conditions of routes: whether a condition can match any request, and which other
// conditions cover it.

// percentEscape finds a percent-encoded byte.
var percentEscape = regexp.MustCompile(`%[0-9A-Fa-f]{2}`)

// problemOfPath says why a configured prefix or exact path matches no request, and what to write instead. It returns ""
// if the path can match.
func problemOfPath(path string) (problem, hint string) {
	odd := strings.IndexFunc(path, func(r rune) bool { return r <= ' ' || r >= 0x7f })
	switch {
	case !strings.HasPrefix(path, "/"):
		return "does not begin with /", "/prefix, =/exact or ~regex"
	case expression.MatchString(path):
		return "looks like a regular expression, but a prefix is compared literally", "write ~^" + path
	case pathPlaceholder.MatchString(path):
		return "has a placeholder, which is not expanded here", "write ~^" + pathPlaceholder.ReplaceAllString(path, "/[^/]+") + "$"
	case strings.Contains(path, "*"):
		return "has a *, which is not a wildcard here", fmt.Sprintf("write %s; a literal * is ~^%s$",
			wildcardPath(path), regexp.QuoteMeta(path))
	case strings.Contains(path, "?"):
		return "has a query, which is not part of a path", "write match: { query: { NAME: VALUE } }"
	case strings.Contains(path, "#"):
		return "has a fragment, which clients don't send", "write " + path[:strings.Index(path, "#")]
	case odd >= 0:
		return "has characters that are always escaped in requests", "write " + escapePath(path)
	case badEscape(path):
		return "has a % that does not begin an escape", "write %25 for the character itself"
	}
	return "", ""
}

var (
	// This pattern detects a path that was probably meant as a regular expression. It looks for syntax such as ".*",
	// "[a-z]", "(a|b)", "\d" or a final "$".
	expression = regexp.MustCompile(`\.[*+]|\\|\[[^\]]*-[^\]]*\]|\([^)]*\|[^)]*\)|[^/]\$$`)
	// pathPlaceholder finds path parameters in the style of other routers, such as {id} and :id.
	pathPlaceholder = regexp.MustCompile(`/(?:\{[\w.*:]+\}|:[A-Za-z]\w*)`)
)

// wildcardPath suggests a valid condition for a path in which the operator has used * as a wildcard. A final * is taken
// to mean the rest of the path, so /img/* becomes /img/. Any other * is taken to match within one segment.
func wildcardPath(path string) string {
	begin := strings.TrimRight(path, "*")
	if strings.HasSuffix(begin, "/") && !strings.Contains(begin, "*") {
		return begin
	}
	end := "$"
	if begin != path {
		end = ""
	}
	return "~^" + strings.ReplaceAll(regexp.QuoteMeta(begin), `\*`, "[^/]*") + end
}

func escapePath(path string) string {
	var b strings.Builder
	for _, c := range []byte(path) {
		if c <= ' ' || c >= 0x7f {
			fmt.Fprintf(&b, "%%%02X", c)
		} else {
			b.WriteByte(c)
		}
	}
	return b.String()
}

func badEscape(path string) bool {
	return strings.Count(path, "%") != len(percentEscape.FindAllString(path, -1))
}

// widerPaths returns the path conditions that are at least as broad as the given one. For /a/b, these include / and /a.
func widerPaths(path string) []string {
	wider := []string{"/", path}
	full := strings.TrimPrefix(path, "=")
	if pattern, ok := strings.CutPrefix(path, "~"); ok {
		full, _ = prefixOf(pattern)
	} else {
		wider = append(wider, full)
	}
	for i := 1; i < len(full); i++ {
		if full[i] == '/' {
			wider = append(wider, full[:i], full[:i+1])
		}
	}
	return wider
}

// everything lists the regular expressions that match every path.
var everything = []string{"", "/", "^/", ".*", "^.*", "^.*$", ".*$", "/.*", "^/.*", "^/.*$", "/.*$"}

// prefixOf returns the prefix with which all matches of an expression begin. The second result is true if every path
// with that prefix matches.
func prefixOf(pattern string) (prefix string, all bool) {
	if slices.Contains(everything, pattern) {
		return "/", true
	}
	anchored, ok := strings.CutPrefix(pattern, "^")
	if !ok {
		return "", false
	}
	re, err := regexp.Compile(strings.TrimSuffix(strings.TrimSuffix(anchored, "$"), ".*"))
	if err != nil {
		return "", false
	}
	prefix, all = re.LiteralPrefix()
	return prefix, all && (!strings.HasSuffix(anchored, "$") || strings.HasSuffix(anchored, ".*$"))
}

// simplestPath replaces a pattern with an equivalent prefix if there is one. It returns other paths unchanged.
func simplestPath(path string) string {
	if pattern, ok := strings.CutPrefix(path, "~"); ok {
		if prefix, all := prefixOf(pattern); all {
			return cmp.Or(prefix, "/")
		}
	}
	return path
}
