package main

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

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
	columns := len(t.heads)
	if !wide && t.narrow > 0 {
		columns = t.narrow
	}
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(tw, strings.Join(t.heads[:columns], "\t"))
	for _, row := range t.rows {
		fmt.Fprintln(tw, strings.Join(row[:columns], "\t"))
	}
	return tw.Flush()
}

// writeTitled writes an empty line, the title and the indented table, or nothing if the table
// has no rows.
func (t *table) writeTitled(w io.Writer, title string, wide bool) error {
	if len(t.rows) == 0 {
		return nil
	}
	var rows strings.Builder
	if err := t.write(&rows, wide); err != nil {
		return err
	}
	fmt.Fprintf(w, "\n%s\n", title)
	for line := range strings.Lines(rows.String()) {
		fmt.Fprint(w, "  "+line)
	}
	return nil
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
	e := json.NewEncoder(w)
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
	text, err = yaml.JSONToYAML(text)
	if err != nil {
		return err
	}
	_, err = w.Write(text)
	return err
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
