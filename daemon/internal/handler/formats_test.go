package handler

import (
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/acme"
	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/golden"
	"github.com/cirque-lb/lb/internal/verdict"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	parts := map[string]bool{}
	for _, p := range (adminHandler{}).backupParts(api.Draft{}) {
		parts[p.name] = true
	}
	golden.Check(t,
		golden.JSON[[]admin.Point]("run-timeline.json"),
		golden.JSON[verdict.History]("run-traffic.json"),
		golden.JSON[admin.Backup]("backup.json"),
		golden.JSON[[]acme.Record]("backup-certificates.json"),
		golden.JSON[map[string]api.File]("backup-files.json"),
		golden.JSON[[]api.Registration]("backup-registered.json"),
		golden.JSON[node.BackupOverrides]("backup-overrides.json"),
		golden.Stable("backup-parts.json", map[string]any{"version": admin.BackupVersion, "parts": parts}),
	)
}
