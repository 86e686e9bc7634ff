package supervisor

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTemporaryFilesOfAKilledSupervisorAreRemoved(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{".crash-1765000000000-77.json123456", ".totals.json42", ".profile", "totals.json", "crash-1-2.json"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	lock, err := Lock(dir)
	if err != nil {
		t.Fatal(err)
	}
	lock.Close()
	var left []string
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		left = append(left, e.Name())
	}
	if got := strings.Join(left, " "); got != ".profile crash-1-2.json lock totals.json" {
		t.Errorf("left: %s", got)
	}
}
