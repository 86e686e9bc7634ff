package admin

import (
	"cmp"
	"fmt"
	"math"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

// A node may have thousands of routes and backends, which no page can show. So lbd searches and sorts the whole tables, and
// sends each page only its first rows, as text.

// table holds all rows of one of the dashboard's tables, in its own order.
type table struct {
	columns []column
	rows    []row
	empty   string // shown in place of no rows
	remark  string
}

type column struct {
	Title  string               `json:"title"`
	Class  string               `json:"class,omitempty"` // for the style sheet; "number" also sorts downwards first
	format func(float64) string // nil for text
}

func textColumn(title, class string) column { return column{Title: title, Class: class} }

func numberColumn(title string, format func(float64) string) column {
	return column{Title: title, Class: "number", format: format}
}

type row struct {
	key       string // lets the page change a row in place
	isFailing bool
	cells     []cell

	// The search also finds these.
	hidden string   // a text that is too long to show, or the conditions of a group's routes
	hosts  []string // the names that these patterns match
}

// A cell without a text shows its value, in the format of its column. A column of numbers is sorted by the values.
type cell struct {
	text  string
	value float64 // NaN if unknown
	tone  tone
}

// A tone is a class of the style sheet.
type tone string

const good, warn, bad, soft tone = "good", "warn", "bad", "soft"

func toneIf(is bool, t tone) tone {
	if is {
		return t
	}
	return ""
}

var noValue = cell{value: math.NaN()}

func textCell(text string) cell { return cell{text: text} }

func numberCell[N int | float64](n N) cell { return cell{value: float64(n)} }

func (c cell) in(t tone) cell {
	c.tone = t
	return c
}

// shownCell is a text and its tone.
type shownCell [2]string

func (c cell) shown(format func(float64) string) shownCell {
	if c.text == "" && format != nil && !math.IsNaN(c.value) {
		c.text = format(c.value)
	}
	return shownCell{cmp.Or(c.text, "-"), string(c.tone)}
}

type shownTable struct {
	Columns []column   `json:"columns"`
	Rows    []shownRow `json:"rows"`
	Remark  string     `json:"remark,omitempty"` // says what is missing
	Found   int        `json:"found"`            // the rows that the search finds, including those that are left out
}

type shownRow struct {
	Key       string      `json:"key"`
	IsFailing bool        `json:"failing,omitempty"`
	Cells     []shownCell `json:"cells"`
}

// selection is what one page wants to see. Its query has `search`, `rows`, `over=minutes`, and for each sorted table its
// name with a column's number from 1, which is negative for descending order.
type selection struct {
	words []string
	rows  int
	query url.Values

	wantsMinutes bool
}

const (
	maxShownRows, maxSearch = 50, 200
	rowsInView              = 8 // without scrolling the box of a table
)

func selectionOf(query url.Values) selection {
	search := query.Get("search")
	rows, _ := strconv.Atoi(query.Get("rows"))
	return selection{strings.Fields(strings.ToLower(search[:min(len(search), maxSearch)])),
		min(cmp.Or(max(rows, 0), maxShownRows), maxShownRows), query, query.Get("over") == "minutes"}
}

// finds reports whether the texts of a row contain every word of the search.
func (s selection) finds(r *row) bool {
	return !slices.ContainsFunc(s.words, func(word string) bool {
		return !slices.ContainsFunc(r.cells, func(c cell) bool { return strings.Contains(strings.ToLower(c.text), word) }) &&
			!strings.Contains(strings.ToLower(r.hidden), word) && !matchesHost(r.hosts, word)
	})
}

// matchesHost reports whether a word is a host name that one of the patterns of `match.host` covers.
func matchesHost(patterns []string, word string) bool {
	if !strings.Contains(word, ".") {
		return false
	}
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		if expression, isRegexp := strings.CutPrefix(pattern, "~"); isRegexp {
			matches, _ := regexp.MatchString(expression, word) // the configuration has been validated
			return matches
		}
		return strings.Contains(pattern, "*") && slices.Contains(config.WiderHosts(word), pattern)
	})
}

func (s selection) of(name string, t table) shownTable {
	found := make([]*row, 0, len(t.rows))
	for i := range t.rows {
		if s.finds(&t.rows[i]) {
			found = append(found, &t.rows[i])
		}
	}
	order, _ := strconv.Atoi(s.query.Get(name))
	if at := max(order, -order) - 1; at >= 0 && at < len(t.columns) {
		isNumber, sign := t.columns[at].format != nil, cmp.Compare(order, 0)
		slices.SortStableFunc(found, func(a, b *row) int {
			if isNumber {
				x, y := a.cells[at].value, b.cells[at].value
				return cmp.Or(compareFalseFirst(math.IsNaN(x), math.IsNaN(y)), sign*cmp.Compare(x, y))
			}
			return sign * strings.Compare(a.cells[at].text, b.cells[at].text)
		})
	} else if len(found) > min(s.rows, rowsInView) { // no failing row may be out of view
		slices.SortStableFunc(found, func(a, b *row) int { return compareFalseFirst(b.isFailing, a.isFailing) })
	}
	out := shownTable{Columns: t.columns, Rows: []shownRow{}, Found: len(found)}
	for _, r := range found[:min(len(found), s.rows)] {
		cells := make([]shownCell, len(r.cells))
		for i, c := range r.cells {
			cells[i] = c.shown(t.columns[i].format)
		}
		out.Rows = append(out.Rows, shownRow{r.key, r.isFailing, cells})
	}
	switch {
	case len(t.rows) == 0:
		out.Remark = t.empty
	case len(found) == 0:
		out.Remark = "nothing matches the search"
	case len(found) > s.rows:
		out.Remark = fmt.Sprintf("%d of %d rows; search or sort to find the others", s.rows, len(found))
	}
	out.Remark = strings.TrimPrefix(out.Remark+prefixed(" · ", t.remark), " · ")
	return out
}

func compareFalseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// The formats of numbers.

func amount(n float64) string {
	switch {
	case n >= 1e6:
		return fmt.Sprintf("%.1f M", n/1e6)
	case n >= 1e4:
		return fmt.Sprintf("%.1f k", n/1e3)
	case n >= 100, n == math.Trunc(n):
		return fmt.Sprintf("%.0f", n)
	case n < 0.1:
		return fmt.Sprintf("%.3f", n)
	}
	return fmt.Sprintf("%.1f", n)
}

func percent(share float64) string { return fmt.Sprintf("%.0f %%", 100*share) }

func byteSize(n float64) string {
	switch {
	case n >= 1e9:
		return fmt.Sprintf("%.1f GB", n/1e9)
	case n >= 1e6:
		return fmt.Sprintf("%.1f MB", n/1e6)
	case n >= 1e3:
		return fmt.Sprintf("%.1f kB", n/1e3)
	}
	return fmt.Sprintf("%.0f B", n)
}

func latency(seconds float64) string {
	switch {
	case seconds < 0.001:
		return fmt.Sprintf("%.0f µs", seconds*1e6)
	case seconds < 0.1:
		return fmt.Sprintf("%.1f ms", seconds*1e3)
	case seconds < 1:
		return fmt.Sprintf("%.0f ms", seconds*1e3)
	}
	return fmt.Sprintf("%.2f s", seconds)
}

// timeSpan rounds down, as lbctl does.
func timeSpan(seconds float64) string {
	switch seconds = max(seconds, 0); {
	case seconds < 120:
		return fmt.Sprintf("%d s", int(seconds))
	case seconds < 2*3600:
		return fmt.Sprintf("%d min", int(seconds/60))
	case seconds < 2*86400:
		return fmt.Sprintf("%d h", int(seconds/3600))
	}
	return fmt.Sprintf("%d d", int(seconds/86400))
}

// clockTime has the form of the times in problems and changes, all of which the page turns into local time.
func clockTime(t time.Time) string { return t.UTC().Format(time.TimeOnly) + " UTC" }

func dateAndTime(t time.Time) string { return t.UTC().Format(time.DateTime) + " UTC" }
