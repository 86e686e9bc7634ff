package config

import (
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/goccy/go-yaml/scanner"
	"github.com/goccy/go-yaml/token"
)

// scan splits the text into tokens. It bounds their number and nesting depth before the recursive parser gets the
// tokens.
func (d *document) scan(source string, gaps []gap) (token.Tokens, *Error) {
	tokens := tokenizeWithTabs(source)
	for _, t := range tokens {
		t.Position.Line = lineWith(gaps, t.Position.Line)
	}
	if len(tokens) > maxTokens {
		return nil, d.errorToken(tokens[maxTokens], CodeTooLarge, fmt.Sprintf("the document has more than %d YAML tokens", maxTokens),
			"routes do not count towards the limit if each starts on its own line with a dash, and none uses an alias")
	}
	tokens = d.align(source, tokens, gaps)
	var nested nesting
	for _, t := range tokens {
		d.tokenLines = append(d.tokenLines, int32(t.Position.Line))
		if nested.tooDeep(t) {
			return nil, d.errorToken(t, CodeTooDeep, fmt.Sprintf("values are nested deeper than %d levels", maxDepth), "")
		}
	}
	d.refuseEmptyDashes(tokens)
	return joinColons(tokens), nil
}

// tokenize returns the tokens of a text, or stops a little after maxTokens. The scanner cannot be interrupted, and needs
// 200 bytes for a token. So it gets ever longer beginnings of a large text, each too short for many more tokens than the limit.
func tokenize(source string) (tokens token.Tokens) {
	for end := 0; end < len(source) && len(tokens) <= maxTokens; {
		end += prefixWith(source[end:], maxTokens+maxTokens/4-len(tokens))
		tokens = nil
		var s scanner.Scanner
		s.Init(source[:end])
		for some, err := s.Scan(); err != io.EOF; some, err = s.Scan() {
			tokens.Add(some...) // an error is among the tokens, and the parser reports it
		}
	}
	return tokens
}

// prefixWith returns the length of a beginning of the text that has at most n tokens. It counts each word and each of the
// indicators that may end a word (YAML 1.2, section 5.3).
func prefixWith(text string, n int) int {
	inWord := false
	for i := range len(text) {
		isWord := false
		switch text[i] {
		case ' ', '\t', '\n':
		case ',', ':', '[', ']', '{', '}', '&', '*', '"', '\'', '@', '`':
			n--
		default:
			isWord = true
			if !inWord {
				n--
			}
		}
		if n < 0 {
			return i
		}
		inWord = isWord
	}
	return len(text)
}

// tokenizeWithTabs gives the scanner each tab in double quotes as \t. For each such tab, the scanner would skip one character after
// the closing quote. Only a scanner knows where quotes are, so it first gets the text with spaces in place of the tabs.
func tokenizeWithTabs(source string) token.Tokens {
	if !strings.Contains(source, "\t") {
		return tokenize(source)
	}
	var spaced, escaped strings.Builder
	for line := range strings.Lines(source) {
		content := strings.TrimLeft(line, " \t")
		spaced.WriteString(line[:len(line)-len(content)])
		spaced.WriteString(strings.ReplaceAll(content, "\t", " "))
	}
	tokens := tokenize(spaced.String())
	if spaced.String() == source || len(tokens) > maxTokens {
		return tokens
	}
	from := 0
	for t, at := range spansOf(source, tokens) {
		if t.Type == token.DoubleQuoteType {
			escaped.WriteString(source[from:at.start])
			escaped.WriteString(quotedPart.ReplaceAllStringFunc(source[at.start:at.end], escapeTab))
			from = at.end
		}
	}
	return tokenize(escaped.String() + source[from:])
}

// quotedPart matches a line break with the white space that YAML drops around it, an escape, or a tab.
var quotedPart = regexp.MustCompile(`(?:\\|[ \t]*)\n[ \t]*|\\.|\t`)

func escapeTab(part string) string {
	if part == "\t" || part == "\\\t" {
		return `\t`
	}
	return strings.ReplaceAll(part, "\t", " ")
}
