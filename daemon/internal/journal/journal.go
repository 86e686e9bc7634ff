// Package journal keeps secrets out of the log of lbd and its workers, and lets systemd filter that log by
// priority. Each process sets up log/slog with it once.
//
// Two rules hold for every record. Errors are logged without configuration values (see api.Public), because more people
// may read the log than the configuration. And when standard error is systemd's journal, each line begins with its
// priority (sd-daemon(3)), so that `journalctl -p warning` finds it. Start at New.
package journal

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/api"
)

// New returns a logger that writes to w, one line per record. If the log's reader stalls, logging blocks for at most
// 0.1 s and then stops waiting. Up to 1024 lines are buffered until the reader resumes, and further lines are dropped.
func New(w *os.File, level slog.Leveler) *slog.Logger {
	o := &slog.HandlerOptions{Level: level, ReplaceAttr: public}
	h, q := handler{}, new(queue)
	for i, at := range levels {
		h[i] = slog.NewTextHandler(queuedWriter{q, &writer{w, at}}, o)
	}
	return slog.New(h)
}

// Print writes plain text that is not a log record, such as the final output of a process. Each line gets the priority
// that corresponds to level.
func Print(w *os.File, level slog.Level, text string) {
	for line := range strings.Lines(strings.TrimRight(text, "\n") + "\n") {
		_, _ = io.WriteString(&writer{w, level}, line) // there is nowhere to report a failure to write the log
	}
}

// public replaces an error attribute with the error's text, leaving out any values quoted from the configuration.
func public(_ []string, a slog.Attr) slog.Attr {
	if err, is := a.Value.Any().(error); is && err != nil {
		a.Value = slog.StringValue(api.Public(err))
	}
	return a
}

// levels lists the log levels that map to distinct syslog priorities, highest first.
var levels = [...]slog.Level{slog.LevelError, slog.LevelWarn, slog.LevelInfo, slog.LevelDebug}

// priorities maps log levels to the syslog(3) priorities err, warning, info and debug.
var priorities = map[slog.Level]int{slog.LevelError: 3, slog.LevelWarn: 4, slog.LevelInfo: 6, slog.LevelDebug: 7}

// handler holds one text handler per level, each with its own writer. A single writer could not add the priority,
// because slog passes it only the text and not the level.
type handler [len(levels)]slog.Handler

func (h handler) of(l slog.Level) slog.Handler {
	for i, at := range levels {
		if l >= at {
			return h[i]
		}
	}
	return h[len(h)-1]
}

func (h handler) Enabled(ctx context.Context, l slog.Level) bool { return h[0].Enabled(ctx, l) }

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	return h.of(r.Level).Handle(ctx, r)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	for i := range h {
		h[i] = h[i].WithAttrs(attrs)
	}
	return h
}

func (h handler) WithGroup(name string) slog.Handler {
	for i := range h {
		h[i] = h[i].WithGroup(name)
	}
	return h
}

// writer writes lines of one level.
type writer struct {
	file  *os.File
	level slog.Level
}

func (w *writer) Write(line []byte) (int, error) {
	if !isJournal(w.file) {
		return w.file.Write(line)
	}
	n, err := w.file.Write(fmt.Appendf(nil, "<%d>%s", priorities[w.level], line))
	return min(n, len(line)), err
}

// isJournal reports whether f is currently connected to systemd's journal. It checks the socket's peer address as well
// as the variable JOURNAL_STREAM (systemd.exec(5)). The variable can be out of date, because a worker's stderr changes.
// For example, the worker gets a new journal stream when the unit restarts.
func isJournal(f *os.File) bool {
	raw, err := f.SyscallConn()
	if err != nil {
		return false
	}
	is := false
	err = raw.Control(func(fd uintptr) {
		var s unix.Stat_t
		if unix.Fstat(int(fd), &s) != nil || s.Mode&syscall.S_IFMT != syscall.S_IFSOCK {
			return
		}
		peer, err := unix.Getpeername(int(fd))
		u, local := peer.(*unix.SockaddrUnix)
		is = err == nil && local && strings.HasPrefix(u.Name, "/run/systemd/journal") && strings.HasSuffix(u.Name, "/stdout") ||
			os.Getenv("JOURNAL_STREAM") == fmt.Sprintf("%d:%d", s.Dev, s.Ino)
	})
	return err == nil && is
}
