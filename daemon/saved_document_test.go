package daemon

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/config"
)

func TestAnInvalidSavedDocumentIsNotBlamedOnTheFile(t *testing.T) {
	dir := t.TempDir()
	file, text := filepath.Join(dir, "lbd.yaml"), "node: { data_dir: "+dir+" }\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	saved := datadir.Record{Generation: node.Generation{Counter: 1, Node: "a"}, Owner: datadir.OwnedShared, File: file, Settings: text,
		Objects: "listeners: { web: { bind: \":80\" } }\nroutes: [{ respond: { status: 7, body: secret } }]\n"}
	if err := (datadir.Dir{Path: dir}).Commit(saved, nil); err != nil {
		t.Fatal(err)
	}
	_, err := node.Load(node.Origin{File: file})
	if err == nil {
		t.Fatal("the document is valid")
	}
	got, code := describeError(err, "run")
	if code != exitConfig || !strings.Contains(got, "the shared configuration:2:") || !strings.Contains(got, "lbctl config apply") ||
		strings.Contains(got, "lbd validate") || strings.Contains(got, "secret") {
		t.Errorf("exit status %d: %s", code, got)
	}
}

func TestAMissingFileOfTheSavedDocumentIsNotBlamedOnTheVersion(t *testing.T) {
	c, err := config.ParseWith(nil, []byte(`listeners: { web: { bind: ":80" } }
routes: [{ match: { client: { file: /etc/lbd/offices } }, respond: { status: 200 } }]`),
		config.Options{Objects: "the shared configuration"})
	if err != nil {
		t.Fatal(err)
	}
	_, err = c.ReadFiles(config.FileOptions{Read: func(string) ([]byte, error) { return nil, os.ErrNotExist }})
	got, code := describeError(err, "run")
	if code != exitConfig || !strings.Contains(got, "cannot read /etc/lbd/offices") || !strings.Contains(got, "Restore that file") ||
		strings.Contains(got, "previous version") {
		t.Errorf("exit status %d: %s", code, got)
	}
}
