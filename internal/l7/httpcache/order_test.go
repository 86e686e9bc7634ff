package httpcache

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
)

// expectSameDecision takes each pair of lines with different names. It checks that the decision is the same in either
// order, and among unrelated fields. These look as much like the lines as possible: their names have the same lengths,
// and their values would matter under the right name.
func expectSameDecision(t *testing.T, lines string, decide func([]h1.Field) string) {
	t.Helper()
	all := fieldsOf(lines)
	var unrelated []h1.Field
	for _, f := range all {
		unrelated = append(unrelated, h1.Field{Name: f.Name[:len(f.Name)-1] + "q", Value: f.Value})
	}
	for i, a := range all {
		for _, b := range all[:i] {
			if a.Name == b.Name {
				continue
			}
			pair := []h1.Field{a, b}
			want := decide(pair)
			upper := []h1.Field{{Name: strings.ToUpper(b.Name), Value: b.Value}, {Name: strings.ToUpper(a.Name), Value: a.Value}}
			for _, fields := range [][]h1.Field{upper, slices.Concat(pair, unrelated), slices.Concat(unrelated, pair)} {
				if got := decide(fields); got != want {
					t.Fatalf("%s gives\n%s, but %s gives\n%s", linesOf(pair), want, linesOf(fields), got)
				}
			}
		}
	}
}

func TestOrderAndUnrelatedFieldsNeverChangeWhetherAResponseIsStored(t *testing.T) {
	lines := `Set-Cookie: a=b|Cache-Control: max-age=60|Cache-Control: private|Cache-Control: no-cache|Cache-Control: public|` +
		`Cache-Control: private="a"|Cache-Control: private="set-cookie"|CDN-Cache-Control: no-store|CDN-Cache-Control: max-age=5|` +
		`Pragma: no-cache|Age: 3|ETag: "a"|Vary: *|Content-Encoding: dcz|Content-Type: text/event-stream|` +
		"Date: " + date(-9) + "|Expires: " + date(30) + "|Last-Modified: " + date(-500)
	for _, p := range []Policy{{}, {TTL: time.Minute, Heuristic: true}} {
		expectSameDecision(t, lines, func(fields []h1.Field) string {
			q, r := NewRequest("GET", fieldsOf("Cookie: a=b")), responseOf(200, "")
			r.Fields = fields
			o, _ := p.Store(&q, r)
			return fmt.Sprint(o, p.Why(&q, r), p.MayStore(fields), MayBeShared(fields, received), len(AppendUnshared(nil, fields)))
		})
	}
}

func TestOrderAndUnrelatedFieldsNeverChangeHowARequestIsServed(t *testing.T) {
	lines := `Authorization: Basic a|Signature: a|Signature-Input: a|Accept: text/event-stream|Pragma: no-cache|Range: bytes=0-1|` +
		`Cache-Control: no-store|Cache-Control: max-age=0|If-Match: *|If-Unmodified-Since: x|If-Range: "b"|If-None-Match: "a"|` +
		`If-None-Match: "b"|Accept-Encoding: br|Accept-Language: de|If-Modified-Since: ` + date(0)
	o := storedObject(t, Policy{}, "Cache-Control: max-age=60")
	expectSameDecision(t, lines, func(fields []h1.Field) string {
		q := NewRequest("GET", fields)
		q.Reload = true
		return fmt.Sprint(q.Bypass(), q.identified(), o.Use(&q, received), o.Answer(&q, fieldsOf(`ETag: "a"`), 10),
			AppendVariant(nil, "accept-encoding,accept-language", fields))
	})
	unrelated := httpfield.NewGlobs([]string{"*q"})
	expectSameDecision(t, "Cookie: a=b|Cookie: lang=de|X-Token: a|X-Key: a|Accept: a", func(fields []h1.Field) string {
		q := NewRequest("GET", fields)
		return fmt.Sprint((&Policy{KeyFields: []string{"x-key"}, KeyCookies: []string{"lang"}, Harmless: unrelated}).IsPersonal(&q, nil))
	})
}
