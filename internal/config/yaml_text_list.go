package config

import "strings"

// This file prepares text and tokens for the YAML parser. It cuts long lists and mappings into pieces, and
// repairs tokens that the scanner gets wrong. Its functions keep no state.

// listEntry is an element of a list, together with the comments and empty lines that follow the element.
type listEntry struct {
	line       int // the line of the entry's dash
	start, end int // byte offsets in the list's text
}

// findEntries returns the entries of the list at the start of text, up to the next top-level key. It returns nil if the
// text has any other form. The second argument is the number of the text's first line.
func findEntries(text string, first int) (entries []listEntry) {
	at, number, dashes := 0, first, -1
	for line := range strings.Lines(text) {
		content := strings.TrimLeft(line, " ")
		indent := len(line) - len(content)
		switch {
		case dashes >= 0 && indent > dashes, isBlank(content):
		case (dashes < 0 || indent == dashes) && (strings.HasPrefix(content, "- ") || content == "-\n"):
			dashes, entries = indent, append(entries, listEntry{line: number, start: at})
		case indent == 0:
			return entries
		default:
			return nil
		}
		at, number = at+len(line), number+1
		if len(entries) > 0 {
			entries[len(entries)-1].end = at
		}
	}
	return entries
}

// isBlank reports whether the rest of a line is empty or a comment.
func isBlank(rest string) bool {
	rest = strings.TrimLeft(rest, " ")
	return rest == "" || rest[0] == '\n' || rest[0] == '#'
}

// hasMark reports whether text may contain a YAML anchor (if mark is '&') or alias (if mark is '*').
func hasMark(text string, mark byte) bool {
	for {
		at := strings.IndexByte(text, mark)
		if at < 0 || at+1 == len(text) {
			return false
		}
		if (at == 0 || strings.IndexByte(" \t\n[{,:", text[at-1]) >= 0) && text[at+1] > ' ' {
			return true
		}
		text = text[at+1:]
	}
}

// findBlock returns the entries of the indented list or mapping at the start of text. The second argument is the number
// of the text's first line.
func findBlock(text string, first int) (entries []listEntry) {
	at, number, column, isList := 0, first, 0, false
	for line := range strings.Lines(text) {
		content := strings.TrimLeft(line, " ")
		indent, dash := len(line)-len(content), strings.HasPrefix(content, "- ") || content == "-\n"
		switch {
		case column > 0 && indent > column, isBlank(content):
		case indent > 0 && (column == 0 || indent == column && dash == isList):
			column, isList, entries = indent, dash, append(entries, listEntry{line: number, start: at})
		default:
			return entries
		}
		at, number = at+len(line), number+1
		if len(entries) > 0 {
			entries[len(entries)-1].end = at
		}
	}
	return entries
}

// hasNoValue reports whether a line has the given key, followed by nothing but an optional comment. Pass the line
// without its indentation, and the key with its colon, as in "pools:".
func hasNoValue(line, key string) bool {
	value, ok := strings.CutPrefix(line, key)
	return ok && isBlank(value) && !strings.HasPrefix(value, "#")
}
