package discover

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/config"
)

func TestANameInTheHostsFileNeedsNoDNS(t *testing.T) {
	h := newHosts(config.Discovery{DNS: "db1.invalid:5432"})
	h.file = filepath.Join(t.TempDir(), "hosts")
	text := "# 10.0.0.7 db1.invalid\n10.0.0.1\tother DB1.invalid\r\n10.0.0.8 db2 # db1.invalid\n\nbad db1.invalid\nfd00::1 db1.invalid."
	if err := os.WriteFile(h.file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := h.Find(t.Context())
	want := Answer{Backends: []config.Backend{{Address: "10.0.0.1:5432", Weight: 1}, {Address: "[fd00::1]:5432", Weight: 1}}, Good: hostsTTL}
	if d := cmp.Diff(want, got); err != nil || d != "" {
		t.Errorf("error %v; -want +got:\n%s", err, d)
	}
}
