package httpcache

import (
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

func TestMayBeShared(t *testing.T) {
	now := time.Date(2026, 12, 21, 12, 0, 0, 0, time.UTC)
	for lines, want := range map[string]bool{
		"":                                                     false,
		"Cache-Control: public":                                true,
		"Cache-Control: max-age=60":                            true,
		"Cache-Control: max-age=0":                             false,
		"Cache-Control: max-age=0, s-maxage=60":                true,
		"Cache-Control: max-age=60, s-maxage=0":                false,
		"Cache-Control: private, max-age=60":                   false,
		"Cache-Control: private=\"x-user\", max-age=60":        true,
		"Cache-Control: x-private, max-age=60":                 true,
		"Cache-Control: no-transform|Cache-Control: public":    true,
		"Cache-Control: public|Cache-Control: no-store":        false,
		"Cache-Control: private|CDN-Cache-Control: max-age=60": true,
		"Expires: Mon, 21 Dec 2026 13:00:00 GMT":               true,
		"Expires: Mon, 21 Dec 2026 11:00:00 GMT":               false,
		"Cache-Control: no-cache, max-age=60":                  false,
		"Cache-Control: public, max-age=0":                     false,
		"Cache-Control: max-age=0, stale-while-revalidate=1":   true,
		"Cache-Control: max-age=0, stale-while-revalidate=0":   false,
		"CDN-Cache-Control: private":                           false,
		"Expires: Mon, 21 Dec 2026 12:00:00 GMT":               false,
		"Expires: 0":                                           false,
	} {
		var fields []h1.Field
		for line := range strings.SplitSeq(lines, "|") {
			if name, value, ok := strings.Cut(line, ": "); ok {
				fields = append(fields, h1.Field{Name: name, Value: value})
			}
		}
		if got := MayBeShared(fields, now); got != want {
			t.Errorf("%s: got %v, want %v", lines, got, want)
		}
	}
}
