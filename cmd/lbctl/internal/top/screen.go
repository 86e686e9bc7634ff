package top

import (
	"cmp"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/cmd/lbctl/internal/tty"
)

// screen is a terminal that shows lines and reads keys.
type screen struct {
	in, out *os.File
	restore func() // restores the terminal's mode
	colour  bool
	blocks  bool // the terminal shows Unicode block characters
	keys    chan string
	done    chan struct{}
	read    chan struct{} // closed when runKeys returns
}

// Escape sequences of terminals.
const (
	otherScreen = "\x1b[?1049h\x1b[?25l"
	firstScreen = "\x1b[?25h\x1b[?1049l"
)

// openScreen puts the terminal into raw mode; close restores it.
func openScreen(in, out *os.File) (*screen, error) {
	restore, err := tty.Change(in, func(mode *unix.Termios) {
		mode.Lflag &^= unix.ICANON | unix.ECHO
		mode.Cc[unix.VSUSP] = tty.NoKey                // disable Ctrl-Z, which would leave the terminal in raw mode
		mode.Cc[unix.VMIN], mode.Cc[unix.VTIME] = 0, 1 // a read returns after 100 ms
	})
	if err != nil {
		return nil, fmt.Errorf("take over the terminal: %w", err)
	}
	s := &screen{
		in: in, out: out, restore: restore, colour: os.Getenv("NO_COLOR") == "", blocks: utf8Locale(),
		keys: make(chan string), done: make(chan struct{}), read: make(chan struct{}),
	}
	fmt.Fprint(out, otherScreen)
	go s.runKeys()
	return s, nil
}

func (s *screen) close() {
	close(s.done)
	<-s.read
	fmt.Fprint(s.out, firstScreen)
	s.restore()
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
			// Skip the parameters of the escape sequence, up to and including its final character.
			for n < len(text) && text[n-1] < '@' {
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
func (s *screen) draw(m *model) {
	width, height := s.size()
	picture := "\x1b[H"
	for i, line := range m.lines(width, height) {
		if i > 0 {
			picture += "\r\n"
		}
		picture += s.paint(line) + "\x1b[K"
	}
	fmt.Fprint(s.out, picture+"\x1b[J")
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
