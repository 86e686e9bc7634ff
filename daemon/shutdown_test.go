package daemon

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A FIFO in place of a temporary file stands in for a hanging disk, because opening it blocks.
func TestAStopEndsAlthoughWritesToTheDiskHang(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	lbd := s.start()
	workers, data := s.pids(), filepath.Join(s.dir, "data")
	for _, name := range []string{"events.json.new", "current.json.new"} {
		s.until("the FIFO exists", func() bool { return unix.Mkfifo(filepath.Join(data, name), 0o600) == nil })
	}
	s.configure("  - { match: { path: /new }, pool: app }")
	if err := lbd.Process.Signal(unix.SIGHUP); err != nil {
		t.Fatal(err)
	}
	s.until("the reload saves its generation", func() bool {
		saved, _ := filepath.Glob(filepath.Join(data, "generations", "*2@test.json"))
		return len(saved) > 0
	})
	if err := lbd.Process.Signal(unix.SIGTERM); err != nil {
		t.Fatal(err)
	}
	for _, pid := range append(workers, lbd.Process.Pid) {
		s.until("the process has ended", func() bool { return unix.Kill(pid, 0) != nil })
	}
	if _, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", s.port)); err == nil {
		t.Error("the port is still open")
	}
	if _, err := os.Stat(s.socket()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the admin socket remains: %v", err)
	}
	s.until("the log names the cause", func() bool { return strings.Contains(s.out.String(), "check the disk of node.data_dir") })
}
