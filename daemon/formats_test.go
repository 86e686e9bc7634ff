package daemon_test

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

// changedDefaults lists the keys whose default differs from that of a release. Each needs an upgrade step in the changelog.
var changedDefaults = []string{"listeners.NAME.fragments", "services.NAME.fragments", "listeners.NAME.early_hints", "proxy_headers.underscores"}

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	keys := map[string]map[string]string{}
	for _, r := range newReference(t).rows {
		keys[r.path] = map[string]string{}
		if r.preset != "" && r.preset != "required" && !strings.Contains(r.preset, " ") { // a value, not a sentence
			keys[r.path]["default"] = r.preset
		}
	}
	golden.Check(t, append(daemon.InternalFormats(),
		golden.Format{
			Name:  "config-keys.json",
			Write: golden.Stable("", keys).Write,
			Read: func(t *testing.T, text []byte) {
				var released map[string]map[string]string
				if err := json.Unmarshal(text, &released); err != nil {
					t.Fatal(err)
				}
				for _, key := range changedDefaults {
					delete(released[key], "default")
				}
				golden.Keeps(t, golden.Must(json.Marshal(released)), keys)
			},
		},
		golden.Format{
			Name:  "full.yaml",
			Write: func(*testing.T) []byte { return golden.Must(os.ReadFile(fullExample)) },
			Read: func(t *testing.T, text []byte) {
				if _, err := config.Parse(text, config.Options{File: fullExample, Filters: filter.Check(), Stored: true}); err != nil {
					t.Error(err)
				}
			},
		},
	)...)
}
