package l7

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cirque-lb/lb/config"
)

func TestADiskThatCannotBeOpenedIsReported(t *testing.T) {
	dir := t.TempDir()
	good, bad := filepath.Join(dir, "good"), filepath.Join(dir, "none", "bad")
	document, err := config.Parse([]byte("cache: { disk: [ { file: "+bad+", size: 256MiB }, { file: "+good+", size: 256MiB } ] }\n"+pool("127.0.0.1:1")), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	disks, failed := CacheDisks(document)
	if len(disks) != 1 || disks[0].File.Name() != good || len(failed) != 1 || !errors.Is(failed[bad], os.ErrNotExist) {
		t.Errorf("disks %v, errors %v", disks, failed)
	}
}
