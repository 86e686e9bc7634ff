package config

import (
	"encoding/json"
	"errors"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Operators keep secrets in variables, and the output of lbd and lbctl ends up in logs. So messages about a
// configuration show its variables as they are written, and not their values.

// substitution records how the variables of a configuration were replaced. A nil substitution replaces nothing.
type substitution struct {
	environment func(name string) (string, bool)
	errs        Errors
	notes       Errors // about the values; they show only the written text
	lines       map[fileLine]*expandedLine
	names       map[string]string // maps each spelling of a value to ${NAME}
	lookups     int               // counts the values that have come from the environment
}

type fileLine struct {
	file   string
	number int
}

type expandedLine struct {
	written, expanded string
	values            []expandedValue // from right to left
}

// expandedValue is a YAML value with variables.
type expandedValue struct {
	column            int  // where it begins in the written line
	written, expanded int  // its width in characters, before and after
	isSecret          bool // false if it has only defaults
}

func newSubstitution(environment func(string) (string, bool)) *substitution {
	if environment == nil {
		return nil
	}
	return &substitution{environment: environment, lines: map[fileLine]*expandedLine{}, names: map[string]string{}}
}

// lookup returns the value of a variable, and notes the ways in which a message may spell it.
func (x *substitution) lookup(name string) (string, bool) {
	value, ok := x.environment(name)
	if value == "" {
		return value, ok
	}
	x.lookups++
	inJSON, _ := json.Marshal(value) // a string cannot fail
	inner := func(quoted string) string { return quoted[1 : len(quoted)-1] }
	inGo := inner(strconv.Quote(value))
	for _, spelling := range []string{value, strings.ToLower(value), inGo, inner(strconv.Quote(inGo)), inner(string(inJSON)), url.QueryEscape(value)} {
		x.names[spelling] = "${" + name + "}"
	}
	return value, ok
}

// finish parses the expanded text with parseBy. It reports faulty variables together with the parser's
// errors in other lines, so that the operator sees all mistakes at once.
func (x *substitution) finish(o Options, read func(*parse)) (*Config, error) {
	c, err := parseBy(o, read)
	if x == nil {
		return c, err
	}
	if err == nil && len(x.errs) == 0 {
		c.substitution = x
		if o.Notes != nil && x.notes != nil {
			c.noted.notes = slices.Concat(x.notes, c.noted.notes)
			*o.Notes = c.noted.notes
		}
		return c, nil
	}
	errs, _ := errors.AsType[Errors](err)
	errs = slices.DeleteFunc(x.concealAll(errs), func(e *Error) bool {
		return slices.ContainsFunc(x.errs, func(known *Error) bool { return known.File == e.File && known.Line == e.Line })
	})
	return nil, append(errs, x.errs...).sorted()
}

// Conceal returns copies of errors or notes about c that show variables in place of their values.
func (c *Config) Conceal(errs Errors) Errors { return c.substitution.concealAll(errs) }

// ConcealText replaces the values of c's variables in a message with ${NAME}.
func (c *Config) ConcealText(text string) string { return c.substitution.concealText(text) }

func (x *substitution) concealAll(errs Errors) (all Errors) {
	if x == nil {
		return errs
	}
	for _, e := range errs {
		if !slices.Contains(x.notes, e) {
			e = x.conceal(*e)
		}
		all = append(all, e)
	}
	return all
}

func (x *substitution) conceal(e Error) *Error {
	e.Message, e.Hint = x.concealText(e.Message), x.concealText(e.Hint)
	l := x.lines[fileLine{e.File, e.Line}]
	if l == nil || !strings.Contains(unmarked(l.expanded), e.Excerpt) { // a reused route may have moved
		e.Excerpt = x.concealText(e.Excerpt)
		return &e
	}
	for _, v := range slices.Backward(l.values) {
		if e.Column < v.column {
			break
		}
		if e.Column >= v.column+v.expanded {
			e.Column += v.written - v.expanded
			continue
		}
		e.Column, e.Width = v.column, v.written
		// An error in the value itself may quote a part of it, or suggest another spelling.
		isAboutFile := e.Code == CodeFileRead || e.Code == CodeFileContent || e.Code == CodeFilePair
		if rule := rules[e.Code]; v.isSecret && rule != "" && !isAboutFile {
			e.Message, e.Hint = rule, "correct the variable; for details, validate a copy of the file that has its value here"
		}
		break
	}
	e.before = 0
	e.excerpt(l.written)
	return &e
}

func (x *substitution) concealText(text string) string {
	if x == nil {
		return text
	}
	var found []string
	for value := range x.names {
		if strings.Contains(text, value) {
			found = append(found, value)
		}
	}
	if found == nil {
		return text
	}
	slices.SortFunc(found, func(a, b string) int { return len(b) - len(a) }) // one value may contain another
	var out strings.Builder
	for at := 0; at < len(text); {
		if i := slices.IndexFunc(found, func(value string) bool { return standsAt(text, at, value) }); i >= 0 {
			out.WriteString(x.names[found[i]])
			at += len(found[i])
		} else {
			out.WriteByte(text[at])
			at++
		}
	}
	return out.String()
}

// standsAt reports whether a text has the value at an offset. A short value counts only as a whole word, because "80"
// is in "8080" by chance.
func standsAt(text string, at int, value string) bool {
	const short = 5
	if !strings.HasPrefix(text[at:], value) {
		return false
	}
	before, _ := utf8.DecodeLastRuneInString(text[:at])
	after, _ := utf8.DecodeRuneInString(text[at+len(value):])
	continuesWord := func(r rune) bool { return unicode.In(r, unicode.Letter, unicode.Digit) }
	return len(value) > short || !continuesWord(before) && !continuesWord(after)
}
