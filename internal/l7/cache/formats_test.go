package cache

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/golden"
	"github.com/cirque-lb/lb/l7"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	o := httpcache.Object{
		Born: 1, Date: 2, Modified: 3, Lifetime: 4, StaleRevalidate: 5, StaleError: 6, Status: 200, Immutable: true, BornStale: true,
	}
	s := &stock.CacheSettings{TTL: time.Hour, Headers: []string{"x-tenant"}, Cookies: []string{"language"}}
	golden.Check(t,
		golden.Stable("heads.json", map[string][]byte{
			"response": appendHead(nil, &o, fetchRecord{7, 8, 9}, []byte("variant"), []l7.Field{{Name: "ETag", Value: `"1"`}}),
			"vary":     (&varyRecord{names: []byte("accept"), hashes: []uint64{1, 2}, composed: true}).encode(),
		}),
		golden.Stable(fmt.Sprintf("rules-%d.json", rulesVersion), []string{rulesOf(s), shapeOf(s, nil, nil)}),
		golden.Format{Name: "rules-3.json", Read: func(t *testing.T, text []byte) {
			if bytes.Contains(text, []byte(rulesOf(s))) || bytes.Contains(text, []byte(shapeOf(s, nil, nil))) {
				t.Error("this build would serve the responses that the earlier rules have stored")
			}
		}},
		golden.Stable("nodes.json",
			[]string{methodInvalidate, NodeQuery{Key: []byte("key"), rules: "rules", identified: true, reload: true}.Encode()}),
	)
}
