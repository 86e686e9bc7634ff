package httpcache

import (
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/l7/h1"
)

// 64 KiB of escaped quotes took seconds when each quote was searched for its end.
func TestLongListsTakeLinearTime(t *testing.T) {
	const size = 64 << 10
	for _, unit := range []string{`"\`, `",\`, `"`, ",", `",`, "a,", "=", `\"`, " "} {
		value := strings.Repeat(unit, size/len(unit))
		var fields []h1.Field
		for _, name := range []string{"Cache-Control", "Accept-Encoding", "Accept-Language", "If-None-Match", "Vary", "CDN-Cache-Control", "Range", "Cache-Groups"} {
			fields = append(fields, h1.Field{Name: name, Value: value})
		}
		fields = append(fields, h1.Field{Name: "ETag", Value: `"x"`})
		began := time.Now()
		q := NewRequest("GET", fields)
		AppendVariant(nil, "accept-encoding,accept-language,cookie", fields)
		(&Object{Status: 200}).Answer(&q, fields, 10)
		(&Policy{}).Store(&q, &Response{Status: 200, Fields: fields})
		AppendStored(nil, fields, received)
		AppendTags(nil, "", fields)
		if took := time.Since(began); took > time.Second {
			t.Errorf("%q repeated: %v", unit, took)
		}
	}
}
