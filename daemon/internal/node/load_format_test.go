package node

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestADataDirectoryOfAnotherFormatIsRejectedAndUnchanged(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "current.json")
	if err := os.WriteFile(file, []byte("cirque-state 1 sha256:00\n{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := new(State).openDataDir(dir); err == nil || !strings.Contains(err.Error(), "has format 1") {
		t.Errorf("got %v, want an error with the format", err)
	}
	if all, _ := filepath.Glob(dir + "/*"); !slices.Equal(all, []string{file}) {
		t.Errorf("the directory has %v", all)
	}
}
