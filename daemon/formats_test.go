package daemon_test

import (
	"os"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	keys := map[string]map[string]string{}
	for _, r := range newReference(t).rows {
		keys[r.path] = map[string]string{}
		if r.preset != "" && r.preset != "required" && !strings.Contains(r.preset, " ") { // a value, not a sentence
			keys[r.path]["default"] = r.preset
		}
	}
	golden.Check(t, append(daemon.InternalFormats(),
		golden.Stable("config-keys.json", keys),
		golden.Format{
			Name:  "full.yaml",
			Write: func(*testing.T) []byte { return golden.Must(os.ReadFile(fullExample)) },
			Read: func(t *testing.T, text []byte) {
				if _, err := config.Parse(text, config.Options{File: fullExample, Filters: filter.Check()}); err != nil {
					t.Error(err)
				}
			},
		},
	)...)
}
