package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

type report struct {
	options      options
	results      []result
	upgrades     int // that were completed
	oldProcesses int // after the last one
	oldMemory    int64
}

type result struct {
	name     string
	messages int64
	observations
}

func (h *holder) result() result { return result{h.name, h.messages.Load(), h.observed()} }

func (r *report) print(to io.Writer) {
	w := tabwriter.NewWriter(to, 0, 0, 2, ' ', 0)
	defer w.Flush()
	fmt.Fprintln(w, "client\tmessages\treconnects\tresult")
	for _, c := range r.results {
		text := "ok"
		if c.cut != nil {
			text = "cut: " + oneLine(c.cut)
		} else if c.wrong != nil {
			text = "wrong: " + oneLine(c.wrong)
		}
		fmt.Fprintf(w, "%s\t%d\t%d\t%s\n", c.name, c.messages, c.reconnects, text)
	}
}

// verdict prints the sums as a table for bench/README.md and as a line. Only lbd can fail, and the error then replaces that line.
func (r *report) verdict() error {
	var cut, reconnects, wrong int
	for _, c := range r.results {
		reconnects += c.reconnects
		if c.cut != nil {
			cut++
		} else if c.wrong != nil {
			wrong++
		}
	}
	changes := "upgrades"
	if r.options.proxy != "lbd" || r.options.reload {
		changes = "reloads"
	}
	fmt.Printf("\n| %d upgrades or reloads | clients that were cut | reconnects | old processes afterwards |\n|---|---|---|---|\n", r.upgrades)
	fmt.Printf("| %s | %d | %d | %d |\n\n", r.options.proxy, cut, reconnects, r.oldProcesses)
	sums := fmt.Sprintf("%s, %d %s, %d clients: %d cut, %d reconnects, %d wrong; %d old processes with %d MiB",
		r.options.proxy, r.upgrades, changes, len(r.results), cut, reconnects, wrong, r.oldProcesses, r.oldMemory>>20)
	if r.options.proxy == "lbd" && cut+reconnects+wrong+r.oldProcesses > 0 {
		return fmt.Errorf("%s; the logs are in %s", sums, r.options.logs)
	}
	fmt.Println(sums)
	return nil
}

func oneLine(err error) string {
	return fmt.Sprintf("%.260s", strings.Join(strings.Fields(err.Error()), " "))
}

type logLine struct {
	Client, Listener, Path, Error string
	Status                        int
	In                            int64 `json:"bytes_in"`
	Out                           int64 `json:"bytes_out"`
}

// checkAccessLog compares the line of each long exchange with the counts of the origin.
func (e *experiment) checkAccessLog() (err error) {
	var lines []logLine
	complete := func() bool {
		lines, err = readAccessLog(e.site.file("access.log"))
		for _, h := range e.holders {
			if h.isLogged() && len(h.linesIn(lines)) == 0 {
				return false
			}
		}
		return err == nil
	}
	poll.Until(e.patience, 500*time.Millisecond, complete)
	e.site.proxy.Stop() // for lines that a worker still holds
	complete()
	for _, h := range e.holders {
		if h.isLogged() {
			wrong := h.checkLines(h.linesIn(lines))
			h.observe(func(o *observations) { o.wrong = cmp.Or(o.wrong, wrong) })
		}
	}
	return err
}

func (h *holder) isLogged() bool { return h.verb != verbRequests && h.observed().cut == nil }

func (h *holder) linesIn(all []logLine) []logLine {
	client := "127.0.0.1:" + h.observed().port
	return slices.DeleteFunc(slices.Clone(all), func(l logLine) bool {
		if h.verb == verbBytes {
			return l.Listener != h.listener || l.Client != client
		}
		return l.Path != h.path()
	})
}

func (h *holder) checkLines(lines []logLine) error {
	if len(lines) != 1 {
		return fmt.Errorf("%d lines in the access log, want 1: %+v", len(lines), lines)
	}
	l, o := lines[0], h.observed()
	switch {
	case h.verb == verbWebSocket: // the origin does not count the bytes of frames
	case h.route == "compressed":
		if l.Out == 0 || l.Out == o.out {
			return fmt.Errorf("the stream was not compressed: %d bytes became %d", o.out, l.Out)
		}
	case l.In != o.in || l.Out != o.out || h.verb != verbBytes && (l.Status != 200 || l.Error != ""):
		return fmt.Errorf("the access log has %+v, want %d bytes in and %d out", l, o.in, o.out)
	}
	return nil
}

// readAccessLog omits the lines of short requests.
func readAccessLog(path string) (lines []logLine, err error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		if strings.Contains(line, `"path":"/named/`) {
			continue
		}
		var l logLine
		if err := json.Unmarshal([]byte(line), &l); err != nil {
			return nil, fmt.Errorf("%s: %w: %s", path, err, line)
		}
		lines = append(lines, l)
	}
	return lines, nil
}
