package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/cmd/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

func (c *ctl) top() *cobra.Command {
	var every time.Duration
	var count int
	cmd := &cobra.Command{
		Use: "top", Short: "Show live rates of requests, errors, latencies and packets", Args: cobra.NoArgs,
		Long: `Show requests, latency percentiles, connections and errors per listener and
backend, and packets per XDP verdict, on a screen that updates itself.

Keys:

    s, S           sort by the next or previous column
    r              reverse the order
    arrows, j, k   select a backend
    d, u           drain or undrain the selected backend
    /              show only names that contain a text
    p              pause
    q              quit

Without a terminal, or with --count, the command prints plain text. With -o json
it prints the daemon's counters, one object per line.`,
	}
	cmd.Flags().DurationVar(&every, "every", time.Second, "update interval, at least 50ms")
	cmd.Flags().IntVarP(&count, "count", "n", 0, "number of updates to print as plain text")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if every < 50*time.Millisecond {
			return usage{fmt.Errorf("--every %s: must be at least 50ms", every)}
		}
		if count > 0 || c.format != "table" || !c.terminal(c.out) || !c.terminal(c.in) {
			return untilInterrupted(cmd, c.topPlain(cmd.Context(), every, count))
		}
		return c.topScreen(cmd.Context(), fileOf(c.in), fileOf(c.out), every)
	}
	return cmd
}

func (c *ctl) traffic(ctx context.Context) (admin.Traffic, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return c.client().Traffic(ctx)
}

// topPlain prints one state below the other; count 0: until interrupted.
func (c *ctl) topPlain(ctx context.Context, every time.Duration, count int) error {
	m := newTop()
	ticker := time.NewTicker(every)
	defer ticker.Stop()
	for i := 0; ; i++ {
		t, err := c.traffic(ctx)
		if err != nil {
			return err
		}
		m.learn(t)
		switch {
		case c.format == "json":
			if err := json.NewEncoder(c.out).Encode(t); err != nil {
				return err
			}
			if i+1 == count {
				return nil
			}
		case i > 0: // rates need two samples
			for _, line := range m.lines(0, 0) {
				fmt.Fprintln(c.out, line.text)
			}
			if i == count {
				return nil
			}
			fmt.Fprintln(c.out)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
	}
}

// topScreen shows the live view on a terminal until the user quits.
func (c *ctl) topScreen(ctx context.Context, in, out *os.File, every time.Duration) error {
	m := newTop()
	first, err := c.traffic(ctx)
	if err != nil {
		return err // the terminal is still unchanged
	}
	m.learn(first)
	s, err := openScreen(in, out)
	if err != nil {
		return err
	}
	defer s.close()
	m.blocks = s.blocks
	resized := make(chan os.Signal, 1)
	signal.Notify(resized, unix.SIGWINCH)
	defer signal.Stop(resized)
	ticker := time.NewTicker(every)
	defer ticker.Stop()
	for {
		s.draw(m)
		select {
		case <-ctx.Done():
			return nil
		case <-resized:
		case k := <-s.keys:
			if m.key(k) {
				return nil
			}
			c.topOrder(ctx, m)
		case <-ticker.C:
			if m.paused {
				continue
			}
			t, err := c.traffic(ctx)
			if err != nil {
				m.message = err.Error() // lbd may respond again later
				continue
			}
			m.learn(t)
		}
	}
}

// topOrder executes the override that the user confirmed.
func (c *ctl) topOrder(ctx context.Context, m *top) {
	if m.override == nil {
		return
	}
	o := *m.override
	m.override = nil
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := c.client().SetBackendOverride(ctx, o, api.ChangeOptions{}); err != nil {
		m.message = err.Error()
		return
	}
	m.message = o.ID.String() + map[bool]string{true: " is draining", false: " gets new requests"}[o.Drain != nil && *o.Drain]
}

// screen is a terminal that shows lines and reads keys.
type screen struct {
	in, out *os.File
	before  unix.Termios
	colour  bool
	blocks  bool // the terminal shows Unicode block characters
	keys    chan string
	done    chan struct{}
	read    chan struct{} // closed when the reader of the keys ends
}

// Escape sequences of terminals.
const (
	otherScreen = "\x1b[?1049h\x1b[?25l"
	firstScreen = "\x1b[?25h\x1b[?1049l"
)

// openScreen puts the terminal into raw mode; close restores it.
func openScreen(in, out *os.File) (*screen, error) {
	before, err := unix.IoctlGetTermios(int(in.Fd()), unix.TCGETS)
	if err != nil {
		return nil, fmt.Errorf("take over the terminal: %w", err)
	}
	raw := *before
	raw.Lflag &^= unix.ICANON | unix.ECHO
	raw.Cc[unix.VSUSP] = 0                       // a suspended program would leave the terminal in raw mode
	raw.Cc[unix.VMIN], raw.Cc[unix.VTIME] = 0, 1 // a read returns after 100 ms
	if err := unix.IoctlSetTermios(int(in.Fd()), unix.TCSETS, &raw); err != nil {
		return nil, fmt.Errorf("take over the terminal: %w", err)
	}
	s := &screen{in: in, out: out, before: *before, colour: os.Getenv("NO_COLOR") == "", blocks: utf8Locale(), keys: make(chan string), done: make(chan struct{}), read: make(chan struct{})}
	io.WriteString(out, otherScreen)
	go s.runKeys()
	return s, nil
}

func (s *screen) close() {
	close(s.done)
	<-s.read
	io.WriteString(s.out, firstScreen)
	unix.IoctlSetTermios(int(s.in.Fd()), unix.TCSETS, &s.before) // the program exits, and cannot report an error
}

// runKeys reads keys until the screen closes. One read returns the whole sequence of an
// arrow key.
func (s *screen) runKeys() {
	defer close(s.read)
	buf := make([]byte, 64)
	for {
		n, _ := s.in.Read(buf) // after 100 ms without a key, the error is io.EOF
		for _, k := range splitKeys(string(buf[:n])) {
			select {
			case s.keys <- k:
			case <-s.done:
				return
			}
		}
		select {
		case <-s.done:
			return
		default:
		}
	}
}

// splitKeys splits the input into keys. An escape sequence is one key.
func splitKeys(text string) []string {
	var all []string
	for len(text) > 0 {
		n := 1
		if len(text) >= 3 && text[0] == 0x1b && (text[1] == '[' || text[1] == 'O') {
			n = 3
			for n < len(text) && text[n-1] < '@' { // the letter ends the parameters
				n++
			}
		}
		all, text = append(all, text[:n]), text[n:]
	}
	return all
}

// size returns the size of the terminal, or 80 by 24.
func (s *screen) size() (width, height int) {
	w, err := unix.IoctlGetWinsize(int(s.out.Fd()), unix.TIOCGWINSZ)
	if err != nil || w.Col == 0 || w.Row == 0 {
		return 80, 24
	}
	return int(w.Col), int(w.Row)
}

// draw writes all lines at once, so that the screen does not flicker.
func (s *screen) draw(m *top) {
	width, height := s.size()
	picture := "\x1b[H"
	for i, line := range m.lines(width, height) {
		if i > 0 {
			picture += "\r\n"
		}
		picture += s.paint(line) + "\x1b[K"
	}
	io.WriteString(s.out, picture+"\x1b[J")
}

// paint adds the escape sequences for the style of a line.
func (s *screen) paint(l line) string {
	codes := map[look]string{bold: "1", inverse: "7", alarm: "31", faint: "2"}
	if text := []rune(l.text); s.colour && l.alarm[1] > l.alarm[0] && l.alarm[1] <= len(text) {
		return string(text[:l.alarm[0]]) + "\x1b[31m" + string(text[l.alarm[0]:l.alarm[1]]) + "\x1b[0m" + string(text[l.alarm[1]:])
	}
	if l.look == usual || !s.colour && l.look == alarm {
		return l.text
	}
	return "\x1b[" + codes[l.look] + "m" + l.text + "\x1b[0m"
}

// utf8Locale reports whether the locale of the user uses UTF-8.
func utf8Locale() bool {
	locale := strings.ToLower(cmp.Or(os.Getenv("LC_ALL"), os.Getenv("LC_CTYPE"), os.Getenv("LANG")))
	return strings.Contains(locale, "utf-8") || strings.Contains(locale, "utf8")
}
