package etcdmember

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/internal/testing/etcdtest"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestTheBackupsOfTheLastDayAreKept(t *testing.T) {
	c := golden.Must(clientv3.NewFromURL(etcdtest.Start(t)))
	defer c.Close()
	m := &Manager{opts: Options{DataDir: t.TempDir()}}
	must(t, os.MkdirAll(m.dir("backups"), 0o700))
	for hours := 1; hours <= 24; hours++ {
		at := time.Now().Add(-time.Duration(hours) * time.Hour)
		path := filepath.Join(m.dir("backups"), at.UTC().Format("20060102T150405Z")+".json.gz")
		must(t, errors.Join(os.WriteFile(path, nil, 0o600), os.Chtimes(path, at, at)))
	}
	before := m.backups()
	for range 2 { // the second one is not due
		must(t, m.backUp(t.Context(), c, &upkeep{revision: 1}))
		if now := m.backups(); len(now) != 24 || !slices.Equal(now[:23], before[1:]) {
			t.Fatalf("the backups are %v, and were %v", now, before)
		}
	}
}
