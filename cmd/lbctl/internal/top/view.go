package top

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/words"
)

// look is the style of a line.
type look int

const (
	usual look = iota
	bold
	inverse
	alarm
	faint
)

// line is a line of the view. The text from alarm[0] to alarm[1] is highlighted as a
// problem.
type line struct {
	text  string
	look  look
	alarm [2]int
}

// lines returns the view for a terminal of this size. A size of 0 means no limit.
func (m *model) lines(width, height int) []line {
	out := append([]line{{text: m.headline(), look: bold}}, m.curves(width, height)...)
	out = append(out, m.listenerLines(width)...)
	out = append(out, m.windowLine())
	foot := m.footLines(width, height == 0)
	room := len(m.rows)
	if height > 0 {
		room = height - len(out) - len(foot) - 1
	}
	out = append(out, m.rowLines(width, max(room, 1))...)
	if height > 0 {
		for len(out)+len(foot) < height { // pad with empty lines to keep the footer at the bottom
			out = append(out, line{})
		}
	}
	out = append(out, foot...)
	for i := range out {
		out[i].text = fit(out[i].text, width)
		if n := len([]rune(out[i].text)); out[i].look == inverse && n < width {
			out[i].text += strings.Repeat(" ", width-n) // pad, so that the highlight spans the whole line
		}
	}
	return out
}

// windowLine stands above the rows. It is empty unless they cover the last minutes.
func (m *model) windowLine() line {
	if m.minutes == nil {
		return line{}
	}
	text := "in the last " + (time.Duration(m.minutes.Seconds) * time.Second).String()
	if missing := m.minutes.Unanswered; len(missing) > 0 {
		text += ", without " + words.SomeOf(missing)
	}
	return line{text: text + ":", look: faint}
}

func fit(text string, width int) string {
	text = words.Printable(text + " ")
	text = strings.TrimRight(text, " ")
	if text == "-" {
		text = ""
	}
	if runes := []rune(text); width > 0 && len(runes) > width {
		return string(runes[:width])
	}
	return text
}

func (m *model) headline() string {
	all := m.all()
	failures := amount(all.errors) + " err/s"
	if all.rejected > 0 {
		failures += "  " + amount(all.rejected) + " 4xx/s"
	}
	text := fmt.Sprintf("%s  %s  %s  %s req/s  %s  %s", m.last.Node, m.last.State, m.last.Time.Local().Format("15:04:05"),
		amount(all.requests), failures, words.Plural(all.connections, "connection"))
	text += words.Coverage(m.last.Summed, m.last.Unanswered)
	if m.paused {
		text += "  PAUSED"
	}
	return text
}

// curves returns a line with two small graphs, of recent requests and errors, followed by an empty line. The newest
// sample is at the right. The graphs are left out if the terminal is too small or cannot show block characters.
func (m *model) curves(width, height int) []line {
	room := (min(width, 120) - len("req/s   err/s ")) / 2
	if !m.blocks || room < 10 || height < 14 {
		return []line{{}}
	}
	text := "req/s " + curve(m.past[0], room) + "  err/s "
	at := len([]rune(text))
	text += curve(m.past[1], room)
	return []line{{text: text, alarm: [2]int{at, at + room}}, {}}
}

// curve draws a graph of the most recent numbers, scaled from zero to their maximum.
func curve(numbers []float64, room int) string {
	numbers = numbers[max(0, len(numbers)-room):]
	most := 0.0
	for _, n := range numbers {
		most = max(most, n)
	}
	out := []rune(strings.Repeat(" ", room))
	for i, n := range numbers {
		out[room-len(numbers)+i] = '_'
		if n > 0 {
			out[room-len(numbers)+i] = []rune("▁▂▃▄▅▆▇█")[int(math.Ceil(n/most*8))-1]
		}
	}
	return string(out)
}

// flow is a column of the table of listeners.
type flow struct {
	name  string
	width int
	cell  func(rate) string
}

// hitRatio is the heading of the cache column. The column is hidden if no listener has a route that uses the cache.
const hitRatio = "CACHED"

var flows = []flow{
	{"CONN", 6, func(r rate) string { return strconv.Itoa(r.connections) }},
	{"REQ/S", 8, func(r rate) string { return amount(r.requests) }},
	{"ERR/S", 7, func(r rate) string { return amount(r.errors) }},
	{hitRatio, 7, rate.hitRatio},
	{"P50", 8, func(r rate) string { return r.latency(r.p50) }},
	{"P90", 8, func(r rate) string { return r.latency(r.p90) }},
	{"P99", 8, func(r rate) string { return r.latency(r.p99) }},
	{"IN B/S", 9, func(r rate) string { return amount(r.in) }},
	{"OUT B/S", 9, func(r rate) string { return amount(r.out) }},
}

// listenerLines returns the listeners, with the columns that fit.
func (m *model) listenerLines(width int) []line {
	name := nameWidth("LISTENER", m.listeners)
	head := line{text: fmt.Sprintf("%-*s", name, "LISTENER"), look: inverse}
	out := make([]line, len(m.listeners))
	for i, r := range m.listeners {
		out[i].text = fmt.Sprintf("%-*s", name, r.name)
	}
	caches := slices.ContainsFunc(m.last.Listeners, func(l admin.TrafficCounters) bool { return l.Cacheable > 0 })
	for _, c := range flows {
		if c.name == hitRatio && !caches {
			continue
		}
		if width > 0 && len(head.text)+1+c.width > width {
			break
		}
		head.text += fmt.Sprintf(" %*s", c.width, c.name)
		for i, r := range m.listeners {
			at := len([]rune(out[i].text))
			out[i].text += fmt.Sprintf(" %*s", c.width, c.cell(r))
			if c.name == "ERR/S" && r.errors > 0 {
				out[i].alarm = [2]int{at, at + 1 + c.width}
			}
		}
	}
	return append([]line{head}, out...)
}

func nameWidth(head string, all []rate) int {
	width := len(head)
	for _, r := range all {
		width = max(width, len(r.name))
	}
	return width
}

// rowLines returns the backends or routes that fit, with the selected one among them.
func (m *model) rowLines(width, room int) []line {
	some := m.shown()
	at := slices.IndexFunc(some, func(r rate) bool { return r.name == m.selected })
	m.first = min(m.first, max(0, len(some)-room))
	if at >= 0 {
		m.first = max(min(m.first, at), at-room+1)
	}
	name := nameWidth(m.columns[0].name, some) + 2
	shown := m.fitting(width, name)
	if fixed, _ := m.row(rate{}, shown, 0, false); width > 0 {
		name = min(name, max(12, width-len([]rune(fixed))+2))
	}
	head, _ := m.row(rate{}, shown, name, true)
	out := []line{{text: head, look: inverse}}
	for i := m.first; i < min(len(some), m.first+room); i++ {
		r := some[i]
		text, errors := m.row(r, shown, name, false)
		l := line{text: text}
		switch {
		case i == at:
			l = line{text: ">" + l.text[1:], look: inverse}
		case r.state == "down" || r.state == "busy" || r.state == "ejected":
			l.look = alarm
		case r.state == "drained" || r.state == "draining" || r.state == "disabled":
			l.look = faint
		case r.errors > 0:
			l.alarm = errors
		}
		out = append(out, l)
	}
	return out
}

// fitting returns the columns that fit into width without truncating the rows' names. It never drops the column by
// which the table is sorted.
func (m *model) fitting(width, name int) []column {
	shown := slices.Clone(m.columns)
	for width > 0 {
		if fixed, _ := m.row(rate{}, shown, name, false); len([]rune(fixed)) <= width {
			break
		}
		least := -1
		for i, c := range shown {
			if c.spare > 0 && c.name != m.columns[m.sort].name && (least < 0 || c.spare > shown[least].spare) {
				least = i
			}
		}
		if least < 0 {
			break
		}
		shown = slices.Delete(shown, least, least+1)
	}
	return shown
}

// row formats one line of the table. If head is set, it formats the heading instead, with an arrow on the
// sort column. The second result is where the ERR/S column starts and ends in the line.
func (m *model) row(r rate, shown []column, name int, head bool) (text string, errors [2]int) {
	for i, c := range shown {
		value := c.cell(r)
		if head {
			value = c.name
			if c.name == m.columns[m.sort].name {
				value = m.arrow() + value
			}
		}
		at := len([]rune(text))
		switch {
		case i == 0:
			text += fmt.Sprintf("  %-*.*s", max(name-2, 0), max(name-2, 0), value)
		case c.name == "STATE":
			text += fmt.Sprintf(" %-*s", c.width, value)
		default:
			text += fmt.Sprintf(" %*s", c.width, value)
		}
		if c.name == "ERR/S" {
			errors = [2]int{at, len([]rune(text))}
		}
	}
	return text, errors
}

func (m *model) arrow() string {
	if m.blocks {
		return map[bool]string{false: "↓", true: "↑"}[m.reverse]
	}
	return map[bool]string{false: "v", true: "^"}[m.reverse]
}

// footLines returns the packet counters, the message and the help for the keys.
func (m *model) footLines(width int, plain bool) []line {
	var out []line
	if len(m.packets) > 0 {
		text := "packets/s"
		for _, p := range m.packets {
			part := fmt.Sprintf("  %s %s %s", p.state, p.name, amount(p.packets))
			if width > 0 && len(text)+len(part) > width {
				out, text = append(out, line{text: text}), "         "
			}
			text += part
		}
		out = append(out, line{text: text})
	}
	if plain {
		return out
	}
	hidden := len(m.rows) - len(m.shown())
	switch {
	case m.typing:
		out = append(out, line{text: "/" + m.filter + "_   Enter: apply  Esc: clear", look: bold})
	case m.confirming != "":
		out = append(out, line{text: fmt.Sprintf("%s %s? y/n", m.confirming, m.selected), look: bold})
	case m.message != "":
		out = append(out, line{text: m.message, look: bold})
	case hidden > 0:
		noun := strings.ToLower(m.columns[0].name)
		out = append(out, line{text: fmt.Sprintf("the filter /%s hides %s", m.filter, words.Plural(hidden, noun)), look: faint})
	default:
		out = append(out, line{})
	}
	return append(out, line{text: m.keys(width), look: faint})
}

// keys returns the help line for the keyboard shortcuts, with as many of them as fit into width.
func (m *model) keys(width int) string {
	text := "q quit"
	all := []string{"j/k select", "s sort", "r reverse", "/ filter", "p pause", "m minutes"}
	if !m.routes {
		all = append([]string{"d drain", "u undrain"}, all...)
	}
	for _, one := range all {
		if len(text)+2+len(one) > width {
			break
		}
		text += "  " + one
	}
	return text
}
