package config

import (
	"iter"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/goccy/go-yaml/token"
)

// The scanner's columns are wrong after a tab and before trailing spaces, and some of its values differ from the text. This
// file compares the tokens with the text. What earlier builds have misread keeps that reading, and becomes a Refusal.

const whiteSpace = " \t\n"

// align gives each token its true line and column, and sets Position.Offset to the number of bytes before it in its line.
// For a scalar other than a block, written then returns the text. A plain value that wraps inside brackets becomes one token.
func (d *document) align(source string, tokens token.Tokens, gaps []gap) token.Tokens {
	out := make(token.Tokens, 0, len(tokens))
	place := cursor{source: source, line: 1, column: 1}
	var key string
	var last span
	wrapped := map[*token.Token]span{}
	aligned, depth := 0, 0
	for t, at := range spansOf(source, tokens) {
		place.moveTo(at.start)
		aligned++
		if depth > 0 && continuesPlain(t, source[last.end:at.start]) {
			last.end = at.end
			wrapped[out[len(out)-1]] = last
			continue
		}
		out, last = append(out, t), at
		if isBlockText(t) {
			d.checkBlockEnd(t, key, source[at.end:], lineWith(gaps, place.line+strings.Count(source[at.start:at.end], "\n")))
			continue
		}
		t.Position.Line, t.Position.Column, t.Position.Offset = lineWith(gaps, place.line), place.column, at.start-place.lineStart
		switch t.Type {
		case token.MappingStartType, token.SequenceStartType:
			depth++
		case token.MappingEndType, token.SequenceEndType:
			depth--
		case token.MappingValueType:
			if t.Prev != nil {
				key = t.Prev.Value
			}
		default:
			d.alignScalar(t, key, source[at.start:at.end])
		}
	}
	for t, at := range wrapped {
		t.Type, t.Origin, t.Value = token.StringType, source[at.start:at.end], foldLines(source[at.start:at.end])
	}
	if rest := strings.TrimLeft(source[last.end:], whiteSpace); rest != "" {
		place.moveTo(len(source) - len(rest))
		d.refuse(lineWith(gaps, place.line), place.column, key, "the YAML parser skips or changes text",
			"write the value in quotes, on one line")
	}
	var linked token.Tokens
	linked.Add(append(out, tokens[aligned:]...)...)
	if len(linked) > 0 {
		linked[len(linked)-1].Next = nil
	}
	return linked
}

// written returns a scalar as it stands in the text, with its quotes.
func written(t *token.Token) string { return strings.Trim(t.Origin, whiteSpace) }

// alignScalar compares a quoted or plain scalar with its text.
func (d *document) alignScalar(t *token.Token, key, text string) {
	if !isPlain(t) && t.Indicator != token.QuotedScalarIndicator {
		return
	}
	if written(t) != text {
		t.Origin = text
	}
	at := t.Position
	switch {
	case t.Type == token.DoubleQuoteType && strings.Contains(text, `\`) && !validEscapes.MatchString(text):
		d.refuse(at.Line, at.Column, key, `\x, \u or \U lacks its hexadecimal digits`, `write \\ for a backslash, or use single quotes`)
	case t.Type == token.DoubleQuoteType && strings.Contains(text, "\n") && escapedSpaceAtEnd.MatchString(text):
		d.refuse(at.Line, at.Column, key, "a line in double quotes ends with a backslash and a space", "remove the space")
	case !isPlain(t) || t.Value == text || t.Value == foldLines(text):
	case strings.Contains(text, "\t"):
		d.refuse(at.Line, at.Column, key, "a tab stands in text without quotes", "put the text in quotes, or write a space")
	default:
		d.refuse(at.Line, at.Column, key, "the YAML parser joins these lines wrongly", "put the text in quotes")
	}
}

var (
	validEscapes      = regexp.MustCompile(`^(?:[^\\]|\\[^xuU]|\\x[[:xdigit:]]{2}|\\u[[:xdigit:]]{4}|\\U[[:xdigit:]]{8})*$`)
	escapedSpaceAtEnd = regexp.MustCompile(`[^\\](?:\\\\)*\\ [ \t]*\n`)
)

// checkBlockEnd refuses a block scalar whose last line has lost its trailing spaces. rest is the text after its last word.
func (d *document) checkBlockEnd(t *token.Token, key, rest string, line int) {
	spaces, _, _ := strings.Cut(rest, "\n")
	if value := strings.TrimRight(t.Value, whiteSpace); value != "" && !strings.HasPrefix(t.Value[len(value):], spaces) {
		d.refuse(line, 1, key, "the last line of a block ends with spaces", "remove them, or put the text in quotes")
	}
}

// refuseEmptyDashes refuses a dash without a value before a key in the same column. The parser would move that key into the list.
func (d *document) refuseEmptyDashes(tokens token.Tokens) {
	for _, dash := range tokens {
		if dash.Type != token.SequenceEntryType {
			continue
		}
		next := dash.Next
		for next != nil && (next.Position.Line == dash.Position.Line && isAnchor(next) || next.Type == token.CommentType) {
			next = next.Next
		}
		if next != nil && next.Position.Column == dash.Position.Column && (isPlain(next) || next.Indicator == token.QuotedScalarIndicator) {
			d.refuse(dash.Position.Line, dash.Position.Column, "", "the dash before "+quote(next.Value)+" has no value",
				"remove the dash, or indent its value")
		}
	}
}

// refuse records a Refusal. Its message names the nearest key, by which it is recognised after lines have moved.
func (d *document) refuse(line, column int, key, message, hint string) {
	if validName(key) {
		message += " (at the key " + key + ")"
	}
	if len(d.refusals) < maxErrors {
		e := d.errorAt(line, column, 1, CodeSyntax, message, hint)
		e.Fatal = true
		d.refusals = append(d.refusals, e)
	}
}

// isAnchor reports whether a token is the & of an anchor, or its name.
func isAnchor(t *token.Token) bool {
	return t.Type == token.AnchorType || t.PreviousType() == token.AnchorType
}

// isBlockText reports whether a token is the content of a scalar that begins with | or >.
func isBlockText(t *token.Token) bool {
	header := t.Prev
	if header != nil && header.Type == token.CommentType {
		header = header.Prev
	}
	return header != nil && header.Indicator == token.BlockScalarIndicator && t.Type == token.StringType
}

// continuesPlain reports whether a token inside brackets is the next line of a plain value. gap is the text before it.
func continuesPlain(t *token.Token, gap string) bool {
	return isPlain(t) && isPlain(t.Prev) && strings.Contains(gap, "\n") && t.NextType() != token.MappingValueType &&
		!isAnchor(t.Prev) && t.Prev.PreviousType() != token.AliasType
}

// foldLines returns the value of a plain scalar: a line break becomes a space, and an empty line becomes a line break (YAML
// 1.2, section 6.5).
func foldLines(text string) string {
	if !strings.Contains(text, "\n") {
		return text
	}
	return lineBreaks.ReplaceAllStringFunc(text, func(gap string) string {
		if n := strings.Count(gap, "\n"); n > 1 {
			return strings.Repeat("\n", n-1)
		}
		return " "
	})
}

var lineBreaks = regexp.MustCompile(`[ \t]*\n[ \t\n]*`)

// spansOf yields each token with its place in the text. It ends before the first token that does not match the text.
func spansOf(source string, tokens token.Tokens) iter.Seq2[*token.Token, span] {
	return func(yield func(*token.Token, span) bool) {
		end := 0
		for _, t := range tokens {
			rest := strings.TrimLeft(source[end:], whiteSpace)
			start := len(source) - len(rest)
			length, matches := lengthOf(t, rest)
			if !matches || !yield(t, span{start, start + length}) {
				return
			}
			end = start + length
		}
	}
}

// lengthOf returns the length of the token with which a text begins.
func lengthOf(t *token.Token, text string) (n int, matches bool) {
	switch t.Type {
	case token.InvalidType:
		return 0, false
	case token.CommentType:
		line, _, _ := strings.Cut(text, "\n")
		return len(line), strings.HasPrefix(line, "#")
	case token.SingleQuoteType, token.DoubleQuoteType:
		n = quotedLength(text)
		return n, n > 0
	}
	// Any other token differs from its text only in white space.
	for _, c := range []byte(t.Value) {
		if c == ' ' || c == '\t' || c == '\n' {
			continue
		}
		for n < len(text) && (text[n] == ' ' || text[n] == '\t' || text[n] == '\n') {
			n++
		}
		if n == len(text) || text[n] != c {
			return 0, false
		}
		n++
	}
	return n, true
}

// quotedLength returns the length of the quoted scalar with which a text begins, or 0.
func quotedLength(text string) int {
	if text == "" || text[0] != '"' && text[0] != '\'' {
		return 0
	}
	for i := 1; i < len(text); i++ {
		switch {
		case text[0] == '"' && text[i] == '\\', text[0] == '\'' && strings.HasPrefix(text[i:], "''"):
			i++
		case text[i] == text[0]:
			return i + 1
		}
	}
	return 0
}

// cursor is a position in a text.
type cursor struct {
	source            string
	offset, lineStart int // in bytes
	line, column      int
}

// moveTo moves forwards to a byte offset.
func (c *cursor) moveTo(offset int) {
	passed := c.source[c.offset:offset]
	if at := strings.LastIndexByte(passed, '\n'); at >= 0 {
		c.line, c.column, c.lineStart = c.line+strings.Count(passed, "\n"), 1, c.offset+at+1
		passed = passed[at+1:]
	}
	c.offset, c.column = offset, c.column+utf8.RuneCountInString(passed)
}
