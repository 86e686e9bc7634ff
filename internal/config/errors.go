package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
)

// Error is a problem in a document, with its position. Line and Column count from 1, and Column counts characters. Line
// 0 means the whole document.
type Error struct {
	Code    string `json:"code"` // LBnnnn, which never changes; see codes.go
	File    string `json:"file,omitempty"`
	Line    int    `json:"line,omitempty"`
	Column  int    `json:"column,omitempty"`
	Width   int    `json:"width,omitempty"` // characters that the caret underlines
	Message string `json:"message"`
	Hint    string `json:"hint,omitempty"`    // how to fix the problem, or the most similar valid name
	Excerpt string `json:"excerpt,omitempty"` // the offending line, or the part of a long line around the position
	// Fatal is used for notes, which are warnings about a valid configuration. It means that requests will fail. The
	// Message of a fatal note never contains secrets.
	Fatal bool `json:"fatal,omitempty"`
	// Variable is the name of a variable that is not set or is empty, if that is the error. The name is no secret.
	Variable string `json:"variable,omitempty"`
	// Skipped is set for an error in a file that grants access. The file is in use all the same, without the bad part.
	Skipped bool `json:"-"`

	before int // number of characters in the line before Excerpt
}

// Refusal returns the error for a fault that a released build accepted, and that only a new edit must not have. The status
// shows its message and hint, so they must not contain secrets.
func Refusal(code, file, hint, format string, args ...any) *Error {
	return &Error{Code: code, File: file, Message: fmt.Sprintf(format, args...), Hint: hint, Fatal: true}
}

// Error returns the position, code and message, followed by the line with a caret below the position.
func (e *Error) Error() string {
	var b strings.Builder
	b.WriteString(e.place())
	b.WriteString(e.Code)
	b.WriteByte(' ')
	b.WriteString(e.Message)
	switch {
	case e.Excerpt != "":
		e.renderExcerpt(&b)
	case e.Hint != "":
		b.WriteString("\n     | ")
		b.WriteString(e.Hint)
	}
	return b.String()
}

// place is "file:line:column: ", without the parts that are unknown.
func (e *Error) place() string {
	switch {
	case e.Line > 0 && e.File != "":
		return fmt.Sprintf("%s:%d:%d: ", e.File, e.Line, e.Column)
	case e.Line > 0:
		return fmt.Sprintf("%d:%d: ", e.Line, e.Column)
	case e.File != "":
		return e.File + ": "
	}
	return ""
}

// excerptWidth is how many characters of a long line an error shows.
const excerptWidth = 100

// maxExcerpt bounds the part of a line that an error keeps. A JSON document can be one long
// line with a thousand errors.
const maxExcerpt = 1 << 10

// excerpt sets Excerpt to the line, or to the part of a long line around the position.
func (e *Error) excerpt(line string) {
	e.Excerpt = line
	if len(line) <= maxExcerpt {
		return
	}
	from, skip := 0, max(0, e.Column-1-excerptWidth)
	for at := range line {
		from = at
		if e.before == skip {
			break
		}
		e.before++
	}
	e.Excerpt = strings.ToValidUTF8(line[from:min(len(line), from+maxExcerpt)], "")
}

func (e *Error) renderExcerpt(b *strings.Builder) {
	line := []rune(e.Excerpt)
	column := min(max(e.Column-1-e.before, 0), len(line))
	from := 0
	if len(line) > excerptWidth && column > excerptWidth/2 {
		from = min(column-excerptWidth/2, len(line)-excerptWidth)
	}
	shown := line[from:min(len(line), from+excerptWidth)]
	column -= from
	width := max(1, min(e.Width, len(shown)-column))

	fmt.Fprintf(b, "\n%4d | %s\n     | ", e.Line, printable(shown))
	b.WriteString(strings.Repeat(" ", column))
	b.WriteString(strings.Repeat("^", width))
	if e.Hint != "" {
		b.WriteByte(' ')
		b.WriteString(e.Hint)
	}
}

// printable replaces characters that would move the caret or control a terminal.
func printable(line []rune) string {
	out := make([]rune, len(line))
	for i, r := range line {
		switch {
		case r == '\t':
			r = ' '
		case r < ' ' || r == 0x7f || (r >= 0x80 && r < 0xa0) || r == utf8.RuneError:
			r = '·'
		}
		out[i] = r
	}
	return string(out)
}

// Errors holds all errors in a document, ordered by position.
type Errors []*Error

// maxShown bounds the number of errors that Error prints. The slice still holds all errors.
const maxShown = 50

func (es Errors) Error() string {
	var b strings.Builder
	for i, e := range es {
		if i > 0 {
			b.WriteByte('\n')
		}
		if i == maxShown {
			fmt.Fprintf(&b, "and %d more", len(es)-maxShown)
			break
		}
		b.WriteString(e.Error())
	}
	return b.String()
}

// Unwrap lets errors.As find each error.
func (es Errors) Unwrap() []error {
	out := make([]error, len(es))
	for i, e := range es {
		out[i] = e
	}
	return out
}

// sorted orders the errors by position and removes duplicates. It returns nil if there are none.
func (es Errors) sorted() error {
	if len(es) == 0 {
		return nil
	}
	slices.SortFunc(es, func(a, b *Error) int {
		return cmp.Or(strings.Compare(a.File, b.File), a.Line-b.Line, a.Column-b.Column,
			strings.Compare(a.Code, b.Code), strings.Compare(a.Message, b.Message))
	})
	return slices.CompactFunc(es, func(a, b *Error) bool { return *a == *b })
}
