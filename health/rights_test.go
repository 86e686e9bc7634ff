package health

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/privilege"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// The documentation of gunicorn gives its socket the group www-data and the mode 0660.
func TestAUnixSocketIsCheckedWithTheRightsOfTheWorkers(t *testing.T) {
	testenv.Need(t, testenv.OtherUsers)
	const group = 65003
	dir, err := os.MkdirTemp("/tmp", "lbd-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "app.sock")
	l, err := net.Listen("unix", path)
	if err := errors.Join(err, os.Chmod(dir, 0o755), os.Chown(path, 0, group), os.Chmod(path, 0o660)); err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	target := testTarget("unix:" + path)
	target.Check.HTTP, target.Check.Timeout = "", time.Minute
	for memberOf, want := range map[uint32]error{group: nil, group + 1: syscall.EACCES} {
		worker := &privilege.User{UID: 65001, GID: 65002, Groups: []uint32{memberOf}}
		m := New(Options{AsWorker: func(connect func() error) error { return privilege.As(worker, connect) }})
		if _, err := m.prober.probe(t.Context(), target); !errors.Is(err, want) {
			t.Errorf("as %v: got %v, want %v", worker, err, want)
		}
	}
}
