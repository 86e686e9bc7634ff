package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"time"
)

// lineWriter passes each line through a function, and omits those for which that returns "".
type lineWriter struct {
	out    io.Writer
	format func(line []byte) string
	rest   []byte // the start of a line that is still incomplete
}

func (w *lineWriter) Write(p []byte) (int, error) {
	w.rest = append(w.rest, p...)
	for {
		line, rest, whole := bytes.Cut(w.rest, []byte("\n"))
		if !whole {
			return len(p), nil
		}
		if text := w.format(line); text != "" {
			if _, err := fmt.Fprintln(w.out, text); err != nil {
				return 0, err
			}
		}
		w.rest = rest
	}
}

// withoutInfo keeps the warnings and errors in lbd's log. The routine lines of a start would bury the greeting.
func withoutInfo(line []byte) string {
	if bytes.Contains(line, []byte(" level=INFO ")) {
		return ""
	}
	return string(line)
}

// shortLine is "12:00:00 GET /cart 200 127.0.0.1:9001 0.7ms", with the reason in
// place of the backend when no backend answered.
func shortLine(line []byte) string {
	var r struct {
		Time     time.Time `json:"time"`
		Method   string    `json:"method"`
		Path     string    `json:"path"`
		Status   int       `json:"status"`
		Backend  string    `json:"backend"`
		Reason   string    `json:"reason"`
		Duration float64   `json:"duration"`
	}
	if json.Unmarshal(line, &r) != nil || r.Time.IsZero() {
		return string(line)
	}
	return fmt.Sprintf("%s %s %.60s %d %s %.1fms", r.Time.Local().Format(time.TimeOnly), cmp.Or(r.Method, "-"), cmp.Or(r.Path, "-"),
		r.Status, cmp.Or(r.Reason, r.Backend, "lbd"), r.Duration*1000)
}
