package telemetry

import (
	"encoding/json"
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config/placeholder"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/l7"
)

// fullRecord returns a record whose line has every field.
func fullRecord() *Record {
	full := typicalOutcome()
	full.Reason, full.Connect, full.Err = lb.UpstreamReset, time.Millisecond, errors.New("reset")
	full.Proxy, full.GRPCStatus = full.Client, "14"
	full.Cache, full.Uncached = CachePass, httpcache.Reasons()[0]
	full.Trace, full.Session = new(TraceContext), &l7.Session{Request: new(l7.Request)}
	full.Fields = []*placeholder.Template{{Use: placeholder.Use{Field: "site"}, End: "shop"}}
	return full
}

// The documentation of the access log must list exactly the fields that a line can have.
func TestTheLogsPageNamesEveryField(t *testing.T) {
	var fields map[string]any
	if err := json.Unmarshal(new(buffer).appendLine(nil, fullRecord()), &fields); err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile("../../../docs/reference/log.md")
	if err != nil {
		t.Fatal(err)
	}
	var documented []string
	for line := range strings.Lines(string(page)) {
		if cells := strings.Split(line, "|"); len(cells) > 2 {
			for _, m := range regexp.MustCompile("`([a-z_]+)`").FindAllStringSubmatch(cells[1], -1) {
				documented = append(documented, m[1])
			}
		}
	}
	for name := range fields {
		if !slices.Contains(documented, name) {
			t.Errorf("%s is not on the page", name)
		}
	}
	for _, name := range documented {
		if _, ok := fields[name]; !ok {
			t.Errorf("no line has %s", name)
		}
	}
}
