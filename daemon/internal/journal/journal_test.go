package journal

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/config"
)

// stream is a connected pair of sockets: what a service has as standard error, and the
// journal's end of it.
func stream(t *testing.T) (stderr, journal *os.File) {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	stderr, journal = os.NewFile(uintptr(pair[0]), "stderr"), os.NewFile(uintptr(pair[1]), "journal")
	t.Cleanup(func() { stderr.Close(); journal.Close() })
	return stderr, journal
}

func read(t *testing.T, f *os.File) string {
	t.Helper()
	text := make([]byte, 4096)
	n, err := f.Read(text)
	if err != nil {
		t.Fatal(err)
	}
	return string(text[:n])
}

func TestEachLineInTheJournalHasItsPriority(t *testing.T) {
	stderr, journal := stream(t)
	log := New(stderr, slog.LevelDebug).With("worker", "1.0").WithGroup("g")
	write := map[string]func(){
		"<3>": func() { log.Error("x") }, "<4>": func() { log.Warn("x") }, "<6>": func() { log.Info("x") },
		"<7>": func() { log.Debug("x") },
	}
	for _, do := range write {
		do()
		if got := read(t, journal); !strings.HasPrefix(got, "time=") {
			t.Errorf("a socket that is no journal got %q, want no priority", got)
		}
	}
	var s unix.Stat_t
	if err := unix.Fstat(int(stderr.Fd()), &s); err != nil {
		t.Fatal(err)
	}
	t.Setenv("JOURNAL_STREAM", fmt.Sprintf("%d:%d", s.Dev, s.Ino))
	for want, do := range write {
		do()
		if got := read(t, journal); !strings.HasPrefix(got, want+"time=") || !strings.Contains(got, "worker=1.0") {
			t.Errorf("got %q, want it to begin with %s", got, want)
		}
	}
	Print(stderr, slog.LevelError, "lbd: one\n  two")
	got := read(t, journal)
	for strings.Count(got, "\n") < 2 {
		got += read(t, journal)
	}
	if want := "<3>lbd: one\n<3>  two\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestErrorsInTheLogHideValuesOfTheConfiguration(t *testing.T) {
	stderr, journal := stream(t)
	_, err := config.Parse([]byte("listeners: { web: { bind: s3cret } }"), config.Options{File: "lbd.yaml"})
	New(stderr, slog.LevelInfo).Error("reload", "err", fmt.Errorf("apply: %w", err))
	got := read(t, journal)
	if strings.Contains(got, "s3cret") || !strings.Contains(got, "lbd.yaml:1:27: LB1015") {
		t.Errorf("got %q, want code and place without the value", got)
	}
	New(stderr, slog.LevelInfo).Error("listen", "err", errors.New("address in use"))
	if got := read(t, journal); !strings.Contains(got, "address in use") {
		t.Errorf("got %q, want the text of an error that is not about the configuration", got)
	}
}
