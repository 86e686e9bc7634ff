package config

import (
	"iter"
	"net/url"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode"
)

// patternProblem says why a regular expression matches no request path, and what to write instead. It returns "" if the
// expression can match.
func patternProblem(pattern string) (problem, hint string) {
	parsed, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return "does not compile: " + regexpProblem(err), LookaroundHint(pattern)
	}
	if odd := unescaped(pattern, parsed); odd != "" {
		return "has " + quote(odd) + ", which is always escaped in requests", "write " + url.PathEscape(odd)
	}
	if why := impossible(parsed); why == resolved {
		return "matches no request: " + why, "normalize: true on the listener resolves them for backends as well"
	} else if why != "" {
		return "matches no request: " + why, ""
	}
	return "", ""
}

// unescaped returns a character of the pattern that should have been percent-encoded, such as a space or é, or "" if
// there is none. Request paths contain such characters only in encoded form. The character is reported even if it is in
// just one alternative, because that alternative can never match.
func unescaped(pattern string, parsed *syntax.Regexp) string {
	// Search the pattern's text, because the parser turns (é|x) into a character class, in which é is no longer a
	// literal.
	for _, r := range pattern {
		if r > unicode.MaxASCII {
			return string(r)
		}
	}
	for literal := range literals(parsed) {
		if at := slices.IndexFunc(literal.Rune, func(r rune) bool { return r <= ' ' || r >= 0x7f || r == '#' }); at >= 0 {
			return string(literal.Rune[at])
		}
	}
	return ""
}

// LookaroundHint returns the advice for an expression that fails to compile because of lookaround. For other
// expressions it returns "".
func LookaroundHint(pattern string) string {
	if slices.ContainsFunc([]string{"(?!", "(?=", "(?<!", "(?<="}, func(s string) bool { return strings.Contains(pattern, s) }) {
		return "lookaround is not supported: write a route for the exception before this one"
	}
	return ""
}

// literals yields the literal parts of an expression, including those in alternatives.
func literals(re *syntax.Regexp) iter.Seq[*syntax.Regexp] {
	return func(yield func(*syntax.Regexp) bool) {
		for left := []*syntax.Regexp{re}; len(left) > 0; left = append(left[1:], left[0].Sub...) {
			if left[0].Op == syntax.OpLiteral && !yield(left[0]) {
				return
			}
		}
	}
}

// regexpProblem returns the error's text without the prefix that package regexp adds.
func regexpProblem(err error) string {
	return strings.TrimPrefix(err.Error(), "error parsing regexp: ")
}

// impossible returns the reason why a regular expression can never match a canonical path, or "" if it finds no such
// reason. It examines only the literal text that the expression requires, and skips optional parts.
func impossible(re *syntax.Regexp) string {
	switch re.Op {
	case syntax.OpLiteral:
		return strangeToPaths(string(re.Rune), re.Flags&syntax.FoldCase != 0)
	case syntax.OpAlternate:
		why := ""
		for _, sub := range re.Sub {
			why = impossible(sub)
			if why == "" {
				return ""
			}
		}
		return why
	case syntax.OpConcat:
		return impossibleSequence(re.Sub)
	case syntax.OpCapture, syntax.OpPlus:
		return impossible(re.Sub[0])
	case syntax.OpRepeat:
		if re.Min > 1 && hasSlash(re, firstOfPattern) && hasSlash(re, lastOfPattern) {
			return resolved
		}
		if re.Min > 0 {
			return impossible(re.Sub[0])
		}
	}
	return ""
}

func impossibleSequence(parts []*syntax.Regexp) string {
	for i, part := range parts {
		if why := impossible(part); why != "" {
			return why
		}
		starts := part.Op == syntax.OpBeginText || part.Op == syntax.OpBeginLine
		if starts && i+1 < len(parts) && !mayBeginWithSlash(parts[i+1]) {
			return "paths begin with /"
		}
		if starts && i > 0 && parts[i-1].Op == syntax.OpLiteral {
			return "nothing can come before ^"
		}
		if i > 0 && hasSlash(parts[i-1], lastOfPattern) && hasSlash(part, firstOfPattern) {
			return resolved
		}
	}
	return ""
}

const resolved = "double slashes and dot segments are resolved before matching"

// firstOfPattern and lastOfPattern return the first and the last index in a list of n elements.
func firstOfPattern(int) int  { return 0 }
func lastOfPattern(n int) int { return n - 1 }

// hasSlash reports whether every match of an expression has a "/" at one end. Pass firstOfPattern to test the
// beginning, or lastOfPattern to test the end.
func hasSlash(re *syntax.Regexp, end func(n int) int) bool {
	switch re.Op {
	case syntax.OpLiteral:
		return re.Rune[end(len(re.Rune))] == '/'
	case syntax.OpCapture, syntax.OpPlus, syntax.OpConcat:
		return hasSlash(re.Sub[end(len(re.Sub))], end)
	case syntax.OpRepeat:
		return re.Min > 0 && hasSlash(re.Sub[0], end)
	}
	return false
}

// mayBeginWithSlash reports whether a match of an expression can begin with "/", or
// be empty.
func mayBeginWithSlash(re *syntax.Regexp) bool {
	switch re.Op {
	case syntax.OpLiteral:
		return re.Rune[0] == '/'
	case syntax.OpCharClass:
		for i := 0; i < len(re.Rune); i += 2 {
			if re.Rune[i] <= '/' && '/' <= re.Rune[i+1] {
				return true
			}
		}
		return false
	case syntax.OpAlternate:
		return slices.ContainsFunc(re.Sub, mayBeginWithSlash)
	case syntax.OpCapture, syntax.OpPlus, syntax.OpConcat:
		return mayBeginWithSlash(re.Sub[0])
	case syntax.OpRepeat:
		return re.Min == 0 || mayBeginWithSlash(re.Sub[0])
	}
	return true
}

// strangeToPaths checks literal text from a regular expression. Some texts, such as "//" or "?", never occur in a
// canonical path. For these it returns the reason, and for all others "".
func strangeToPaths(literal string, anyCase bool) string {
	switch {
	case strings.Contains(literal, "?"):
		return "the query is not part of the path"
	case strings.Contains(literal, "//"), strings.Contains(literal, "/./"), strings.Contains(literal, "/../"):
		return resolved
	}
	for _, e := range percentEscape.FindAllString(literal, -1) {
		if !anyCase && e != strings.ToUpper(e) {
			return "escapes are in capitals, " + strings.ToUpper(e)
		}
	}
	return ""
}
