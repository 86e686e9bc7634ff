package httpcache

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/structured"
)

// Each fuzz test writes what a parser found in the plainest form and expects the
// parser to find the same again.

func FuzzCacheControl(f *testing.F) {
	for _, seed := range []string{"max-age=5, no-cache=\"a, b\"", "private,,x=\"\\\"\"", "max-age =5", `a="b, no-store`, "=,;"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, list string) {
		once := plainDirectives(list)
		if again := plainDirectives(once); again != once {
			t.Errorf("%q, then %q", once, again)
		}
		fields := []h1.Field{{Name: "Cache-Control", Value: list}}
		if a, b := readControl(fields), readControl([]h1.Field{{Name: "cache-control", Value: once}}); !strings.Contains(once,
			"malformed") && a != b {
			t.Errorf("%+v, then %+v", a, b)
		}
		AppendStored(nil, fields, received)
	})
}

func plainDirectives(list string) string {
	var b strings.Builder
	for member := range members(list) {
		switch d := parseDirective(member); {
		case member == "":
		case !d.valid:
			b.WriteString("malformed,")
		case d.value == "":
			b.WriteString(d.name + ",")
		default:
			fmt.Fprintf(&b, "%s=\"%s\",", d.name, d.value)
		}
	}
	return b.String()
}

func FuzzStructuredFields(f *testing.F) {
	for _, seed := range []string{`a=1, b;x="y", c=?0`, `"a\"", (b 1.5);c, :YQ==:, @5`, `*a/b:c, %"f%c3%bc"`,
		"-999999999999999", "a=(", "a,"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var list, dictionary []string
		if structured.ParseList(text, func(v structured.Value) { list = append(list, plainValue(v)) }) {
			var again []string
			if !structured.ParseList(strings.Join(list, ", "), func(v structured.Value) { again = append(again, plainValue(v)) }) ||
				fmt.Sprint(again) != fmt.Sprint(list) {
				t.Errorf("list %q, then %q", list, again)
			}
		}
		if structured.ParseDictionary(text, func(key string, v structured.Value) {
			dictionary = append(dictionary, key+"="+plainValue(v))
		}) {
			var again []string
			if !structured.ParseDictionary(strings.Join(dictionary, ", "), func(key string, v structured.Value) {
				again = append(again, key+"="+plainValue(v))
			}) ||
				fmt.Sprint(again) != fmt.Sprint(dictionary) {
				t.Errorf("dictionary %q, then %q", dictionary, again)
			}
		}
	})
}

func plainValue(v structured.Value) string {
	switch v.Kind {
	case structured.Integer:
		return fmt.Sprint(v.Number)
	case structured.Decimal:
		return fmt.Sprintf("%d.0", v.Number)
	case structured.String:
		return `"` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(v.Text) + `"`
	case structured.Bytes:
		return ":" + v.Text + ":"
	case structured.Boolean:
		return fmt.Sprintf("?%d", v.Number)
	case structured.Date:
		return fmt.Sprintf("@%d", v.Number)
	case structured.Display:
		return `%"` + v.Text + `"`
	case structured.InnerList:
		return "()"
	}
	return v.Text
}

func FuzzDate(f *testing.F) {
	for _, seed := range []string{"Thu, 18 Aug 2050 02:01:18 GMT", "Sunday, 06-Nov-94 08:49:37 GMT", "Thu Aug  8 02:01:60 2050", "0"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		seconds, ok := parseDate(text, received)
		if !ok {
			return
		}
		again := time.Unix(seconds, 0).UTC().Format(dateLayout)
		if got, ok := parseDate(again, received); (!ok || got != seconds) && len(again) == len(dateLayout) {
			t.Errorf("%d, then %d, %v", seconds, got, ok)
		}
	})
}

func FuzzVary(f *testing.F) {
	f.Add("Accept-Encoding, foo", "gzip;q=0, *, \"a, b\"")
	f.Add("Accept-Language,,", "de, EN;q=0.5,")
	f.Add("a-b, a_b", "c")
	f.Fuzz(func(t *testing.T, vary, list string) {
		names, ok := VaryNames([]h1.Field{{Name: "Vary", Value: vary}})
		if !ok || strings.Contains(list, "\n") {
			return
		}
		if again, ok := VaryNames([]h1.Field{{Name: "Vary", Value: names}}); !ok || again != names {
			t.Errorf("%q, then %q", names, again)
		}
		var request []h1.Field
		for name := range strings.SplitSeq(names, ",") {
			request = append(request, h1.Field{Name: name, Value: list})
		}
		key := string(AppendVariant(nil, names, request))
		if names != "" && strings.Count(key, "\n") != strings.Count(names, ",")+1 {
			t.Errorf("key %q for the names %q", key, names)
		}
		// A normalised value must have the same key again. Each field is tested alone, because the key of a request with
		// both a-b and a_b also has the other spelling, which is no part of a value.
		for _, field := range request {
			key := string(AppendVariant(nil, field.Name, []h1.Field{field}))
			field.Value = strings.TrimPrefix(strings.TrimSuffix(key, "\n"), "=")
			if again := string(AppendVariant(nil, field.Name, []h1.Field{field})); again != key {
				t.Errorf("%q, then %q", key, again)
			}
		}
	})
}

func FuzzRange(f *testing.F) {
	f.Add("bytes=0-1, -5", int64(20))
	f.Add("bytes=99999999999999999999-", int64(1))
	f.Fuzz(func(t *testing.T, text string, length int64) {
		var ranges, again [MaxRanges]ByteRange
		if length <= 0 {
			return
		}
		count, ok := parseRanges(text, length, &ranges)
		if !ok || count == 0 {
			return
		}
		plain := "bytes="
		for _, r := range ranges[:count] {
			if r.Offset < 0 || r.Length <= 0 || r.Offset+r.Length > length {
				t.Fatalf("range %+v of %d bytes", r, length)
			}
			if part, ok := parseContentRange(string(AppendContentRange(nil, r, length))); (!ok || part != Part{r, length}) &&
				length < 1<<59 {
				t.Errorf("range %+v of %d bytes, then %+v", r, length, part)
			}
			plain += fmt.Sprintf("%d-%d,", r.Offset, r.Offset+r.Length-1)
		}
		if n, ok := parseRanges(plain, length, &again); !ok || n != count || again != ranges {
			t.Errorf("%v, then %v", ranges[:count], again[:n])
		}
	})
}
