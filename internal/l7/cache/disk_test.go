package cache

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

func TestADiskThatCannotBeOpenedIsReported(t *testing.T) {
	dir := t.TempDir()
	good, bad := filepath.Join(dir, "good"), filepath.Join(dir, "none", "bad")
	document, err := config.Parse([]byte("cache: { disk: [ { file: "+bad+", size: 256MiB }, { file: "+good+
		", size: 256MiB } ] }\n"+pool("127.0.0.1:1")), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	disks, failed := OpenDisks(document)
	if len(disks) != 1 || disks[0].File.Name() != good || len(failed) != 1 || !errors.Is(failed[bad], os.ErrNotExist) {
		t.Errorf("disks %v, errors %v", disks, failed)
	}
}

// pool returns a configuration that sends all requests to these backends.
func pool(backends ...string) string { return routed("", backends...) }

// routed is pool with more keys in its route, in YAML flow style.
func routed(route string, backends ...string) string {
	if route != "" {
		route = ", " + route
	}
	return fmt.Sprintf("listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes:\n  - { pool: app%s }\npools:\n  app: { backends: [%s] }\n",
		route, `"`+strings.Join(backends, `", "`)+`"`)
}
