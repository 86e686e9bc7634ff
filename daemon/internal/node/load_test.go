package node

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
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
	again, err := Load(Origin{File: file})
	if err != nil {
		t.Fatalf("after the first is gone: %v", err)
	}
	again.Close()
}
