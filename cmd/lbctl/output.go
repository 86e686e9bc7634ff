package main

import (
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/cirque-lb/lb/internal/words"
)

var formats = []string{"table", "wide", "json", "yaml", "name"}

// table is a table with headings. By default only the first `narrow` columns are shown; -o wide shows them all.
type table struct {
	heads  []string
	narrow int // number of columns for -o table; 0 means all
	rows   [][]string
	names  []string // one per row, for -o name
}

func (t *table) add(name string, cells ...any) {
	row := make([]string, len(cells))
	for i, c := range cells {
		row[i] = cell(c)
	}
	t.rows = append(t.rows, row)
	t.names = append(t.names, name)
}

// withColumn inserts a column at the given index, unless all cells of the column would be empty. t must have one row
// for each element of rows.
func withColumn[T any](t *table, column int, head string, rows []T, value func(T) string) *table {
	if !slices.ContainsFunc(rows, func(r T) bool { return value(r) != "" }) {
		return t
	}
	t.heads = slices.Insert(t.heads, column, head)
	if t.narrow > 0 {
		t.narrow++
	}
	for i, r := range rows {
		t.rows[i] = slices.Insert(t.rows[i], column, cell(value(r)))
	}
	return t
}

// cell formats a value for a table. An empty value is a dash.
func cell(v any) string {
	text := fmt.Sprint(v)
	if text == "" || text == "[]" {
		return "-"
	}
	return words.Printable(text)
}

func (t *table) write(w io.Writer, wide bool) error {
	_, err := io.WriteString(verbatim(w), t.text(wide, 0, widthOf(w)))
	return err
}

const (
	columnGap = 2
	// minWrapped is the least width in which the last column is still easy to read if it wraps.
	minWrapped = 30
)

// text lays out the table with an indent, in at most width columns. If width is 0, each row is one line.
//
// If the table is too wide, its last column wraps. If that leaves too little room, the columns that do not fit move below
// their row, where each cell follows its heading.
func (t *table) text(wide bool, indent, width int) string {
	columns := len(t.heads)
	if !wide && t.narrow > 0 {
		columns = t.narrow
	}
	rows := append([][]string{t.heads}, t.rows...)
	starts := []int{indent} // where each column begins, and where a further one would
	for i := range columns {
		widest := 0
		for _, row := range rows {
			widest = max(widest, columnsOf(row[i]))
		}
		starts = append(starts, starts[i]+widest+columnGap)
	}
	beside := columns // the columns that stay in the row's own line
	if width > 0 && starts[max(0, columns-1)]+minWrapped > width {
		for beside > 1 && starts[beside]-columnGap > width {
			beside--
		}
		if beside == 1 && columns > 1 && starts[1]+minWrapped <= width {
			beside = 2 // the first column may be only a number, so let the second wrap beside it
		}
	}
	var out strings.Builder
	for n, row := range rows {
		line := ""
		for i := range beside {
			line += strings.Repeat(" ", starts[i]-columnsOf(line)) + row[i]
		}
		if width > 0 {
			line = wrap(line, width, starts[max(0, beside-1)])
		}
		out.WriteString(line + "\n")
		if n > 0 {
			out.WriteString(labelledCells(t.heads[beside:columns], row[beside:columns], indent+2, width))
		}
	}
	return out.String()
}

// labelledCells returns indented lines with each cell after its heading. It omits empty cells.
func labelledCells(heads, cells []string, indent, width int) string {
	var lines []string
	for i, value := range cells {
		text, last := heads[i]+": "+value, len(lines)-1
		switch {
		case value == "-":
		case last >= 0 && columnsOf(lines[last])+columnGap+columnsOf(text) <= width:
			lines[last] += strings.Repeat(" ", columnGap) + text
		default:
			lines = append(lines, wrap(strings.Repeat(" ", indent)+text, width, indent+len(heads[i])+2))
		}
	}
	return strings.Join(append(lines, ""), "\n")
}

// writeTitled writes an empty line, the title and the indented table, or nothing if the table
// has no rows.
func (t *table) writeTitled(w io.Writer, title string, wide bool) error {
	if len(t.rows) == 0 {
		return nil
	}
	_, err := fmt.Fprintf(verbatim(w), "\n%s\n%s", title, t.text(wide, 2, widthOf(w)))
	return err
}

// show prints a result in the selected format: v as JSON or YAML, or the table t.
func (c *ctl) show(v any, t *table) error {
	switch c.format {
	case "json":
		return writeJSON(c.out, v)
	case "yaml":
		return writeYAML(c.out, v)
	case "name":
		for _, n := range t.names {
			fmt.Fprintln(c.out, n)
		}
		return nil
	}
	return t.write(c.out, c.format == "wide")
}

func writeJSON(w io.Writer, v any) error {
	e := json.NewEncoder(verbatim(w))
	e.SetIndent("", "  ")
	e.SetEscapeHTML(false)
	return e.Encode(v)
}

// writeYAML prints v as YAML, with the same keys as in the JSON output.
func writeYAML(w io.Writer, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	var tree any
	if err := yaml.UnmarshalWithOptions(text, &tree, yaml.UseOrderedMap()); err != nil {
		return err
	}
	text, err = yaml.Marshal(withQuotes(tree))
	if err != nil {
		return err
	}
	_, err = w.Write(text)
	return err
}

// needsQuotes matches the texts that the library writes without quotes, although they then mean something else.
var needsQuotes = regexp.MustCompile(`(?i)^(?:[?-](?: |$)|(?:=|<<|[-+]?\.(?:inf|nan))$)|[\x00-\x09\x0b-\x1f\x7f]`)

type quotedText string

func (q quotedText) MarshalYAML() ([]byte, error) { return []byte(strconv.Quote(string(q))), nil }

// withQuotes changes the values in a tree that match needsQuotes to quotedText.
func withQuotes(tree any) any {
	switch v := tree.(type) {
	case yaml.MapSlice:
		for i := range v {
			v[i].Value = withQuotes(v[i].Value)
		}
	case []any:
		for i := range v {
			v[i] = withQuotes(v[i])
		}
	case string:
		if needsQuotes.MatchString(v) {
			return quotedText(v)
		}
	}
	return tree
}

// printResult prints a result without a table: as JSON or YAML, or as a sentence.
func (c *ctl) printResult(v any, name, format string, args ...any) error {
	switch c.format {
	case "json":
		return writeJSON(c.out, v)
	case "yaml":
		return writeYAML(c.out, v)
	case "name":
		_, err := fmt.Fprintln(c.out, name)
		return err
	}
	_, err := fmt.Fprintf(c.out, format+"\n", args...)
	return err
}
