package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

func TestTwoNodesDoNotShareADataDir(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "lbd.yaml")
	text := fmt.Sprintf("node: { data_dir: %s }\nlisteners: { web: { bind: \":8080\" } }\nroutes: [{ respond: { status: 200 } }]\n", dir)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	first, err := Load(Origin{File: file})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Load(Origin{File: file}); err == nil || !strings.Contains(err.Error(), "another lbd") {
		t.Errorf("a second lbd on the same data_dir: %v, want it refused", err)
	}
	first.Close()
	var again *State
	poll.Until(time.Minute, time.Millisecond, func() bool { // the lock can outlive Close for a moment; see unlockAndClose
		again, err = Load(Origin{File: file})
		return !errors.Is(err, ErrLocked)
	})
	if err != nil {
		t.Fatalf("after the first is gone: %v", err)
	}
	again.Close()
}

func TestABlankFileStartsNoNode(t *testing.T) {
	if len(datadir.Dir{Path: config.DataDirOf(nil)}.List()) > 0 {
		t.Skip("the default data_dir belongs to an lbd of this host")
	}
	file := filepath.Join(t.TempDir(), "lbd.yaml")
	if err := os.WriteFile(file, []byte("\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Load(Origin{File: file}); err == nil || !strings.Contains(err.Error(), "is empty") {
		t.Errorf("got %v, want the file rejected as empty", err)
	}
}
