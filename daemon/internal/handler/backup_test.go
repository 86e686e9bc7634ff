package handler

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

func TestABackupOfAnotherFormatIsRefused(t *testing.T) {
	parts := adminHandler{}.backupParts(api.Draft{})
	document := json.RawMessage(`"pools: {}"`)
	for _, c := range []struct {
		name   string
		backup admin.Backup
		want   string // in the error; "": none
	}{
		{"this format", admin.Backup{Version: 1, Parts: map[string]json.RawMessage{"config": document, "overrides": []byte("{}")}}, ""},
		{"a backup without overrides", admin.Backup{Version: 1, Parts: map[string]json.RawMessage{"config": document}}, ""},
		{"a later format", admin.Backup{Version: 2, Parts: map[string]json.RawMessage{"config": document}},
			"the backup has format 2, this lbd reads format 1"},
		{"a part of a later lbd",
			admin.Backup{Version: 1, Parts: map[string]json.RawMessage{"config": document, "quotas": []byte("{}")}}, "quotas"},
		{"no document", admin.Backup{Version: 1}, "has no shared configuration"},
	} {
		err := checkBackup(c.backup, parts)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.name, err, c.want)
		}
	}
}
