package httpcache

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

func TestPartsAreStoredOnlyWithAStrongValidator(t *testing.T) {
	const fresh = "Cache-Control: max-age=60|"
	for _, c := range []struct {
		name, response string
		status         int
		want           Reason
	}{
		{"9111 3.4: a strong tag", fresh + `ETag: "a"|Content-Range: bytes 5-14/100`, 206, None},
		{"9111 3.4: a weak tag", fresh + `ETag: W/"a"|Content-Range: bytes 5-14/100`, 206, Range},
		{"9111 3.4: no validator", fresh + "Content-Range: bytes 5-14/100", 206, Range},
		{"9110 8.8.2.2: Last-Modified a second before Date", fresh + "Content-Range: bytes 5-14/100|Last-Modified: " + date(-1), 206, None},
		{"9110 8.8.2.2: Last-Modified at Date", fresh + "Content-Range: bytes 5-14/100|Last-Modified: " + date(0), 206, Range},
		{"9110 14.4: an unknown length", fresh + `ETag: "a"|Content-Range: bytes 5-14/*`, 206, Range},
		{"9110 14.4: another length than that of the body", fresh + `ETag: "a"|Content-Range: bytes 5-15/100`, 206, Range},
		{"9110 14.4: a part behind the end", fresh + `ETag: "a"|Content-Range: bytes 5-14/14`, 206, Range},
		{"9110 14.6: several parts", fresh + `ETag: "a"|Content-Type: multipart/byteranges; boundary=b`, 206, Range},
		{"9110 15.3.1: a complete response", fresh + `ETag: "a"|Content-Range: bytes 5-14/100`, 200, Range},
		{"the first reason counts", "Cache-Control: private|Content-Range: bytes 5-14/100", 206, Private},
		{"9111 3: no lifetime", `ETag: "a"|Content-Range: bytes 5-14/100`, 206, NoLifetime},
		{"larger than MaxObject", fresh + `ETag: "a"|Content-Range: bytes 5-14/1001`, 206, TooLarge},
	} {
		q := NewRequest("GET", fieldsOf("Range: bytes=5-14"))
		o, part, reason := (&Policy{MaxObject: 1000}).StorePart(&q, responseOf(c.status, c.response))
		if reason != c.want {
			t.Errorf("%s: %q, want %q", c.name, reason, c.want)
		}
		if reason == None && (o.Status != 200 || part != Part{ByteRange{5, 10}, 100}) {
			t.Errorf("%s: status %d, part %+v", c.name, o.Status, part)
		}
	}
}

func TestPartsBelongToTheStoredVersion(t *testing.T) {
	const tag, place = `ETag: "a"`, "Content-Range: bytes 5-14/100|"
	modified := "Accept-Ranges: bytes|Last-Modified: " + date(-50)
	for _, c := range []struct {
		name, stored, response string
		status                 int
		want                   bool
	}{
		{"the same tag", tag, place + tag, 206, true},
		{"another tag", tag, place + `ETag: "b"`, 206, false},
		{"no tag", tag, place, 206, false},
		{"the same time", modified, place + modified, 206, true},
		{"another time", modified, place + "Last-Modified: " + date(-49), 206, false},
		{"9110 15.3.7: no time after If-Range", modified, place, 206, true},
		{"nothing to compare", "", place, 206, false},
		{"another part", tag, "Content-Range: bytes 6-15/100|" + tag, 206, false},
		{"another length", tag, "Content-Range: bytes 5-14/101|" + tag, 206, false},
		{"another coding", tag, place + tag + "|Content-Encoding: gzip", 206, false},
		{"the whole", tag, tag, 200, false},
	} {
		o := storedObject(t, Policy{}, "Cache-Control: max-age=60|"+c.stored)
		if got := o.HasPart(fieldsOf(c.stored), 100, responseOf(c.status, c.response), ByteRange{5, 10}); got != c.want {
			t.Errorf("9111 3.4: %s: %v, want %v", c.name, got, c.want)
		}
	}
}

func TestFetchesOfPartsNameTheVersion(t *testing.T) {
	q := NewRequest("GET", fieldsOf("A: 1|Range: bytes=7-8|If-Range: x"))
	o := Object{Date: received.Unix(), Modified: received.Unix() - 50}
	for stored, want := range map[string]string{
		"":                                      "A: 1|Range: bytes=5-14",
		`ETag: "a"|Last-Modified: b`:            `A: 1|Range: bytes=5-14|If-Range: "a"`,
		`ETag: W/"a"|Last-Modified: b`:          "A: 1|Range: bytes=5-14",
		"Last-Modified: b":                      "A: 1|Range: bytes=5-14",
		"Accept-Ranges: bytes|Last-Modified: b": "A: 1|Range: bytes=5-14|If-Range: b",
	} {
		if got := linesOf(o.AppendFetchPart(nil, &q, fieldsOf(stored), ByteRange{5, 10})); got != want {
			t.Errorf("9110 13.1.5: %s, want %s", got, want)
		}
	}
}

func TestFirstByteIsThatOfTheFirstRange(t *testing.T) {
	for text, want := range map[string]int64{"bytes=500-": 500, "bytes= 7-8,0-1": 7, "bytes=-500": 0, "bytes=x-": 0, "": 0} {
		if q := NewRequest("GET", fieldsOf("Range: "+text)); q.FirstByte() != want {
			t.Errorf("%q: %d, want %d", text, q.FirstByte(), want)
		}
	}
}

func TestStoredPartsDescribeTheWhole(t *testing.T) {
	got := linesOf(AppendStoredPart(fieldsOf("A: 1"), fieldsOf("Date: x|Content-Range: bytes 5-14/100|Accept-Ranges: x|B: 2"), received))
	if want := "A: 1|Date: x|B: 2|Accept-Ranges: bytes"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}

func TestAStrongValidatorProvesThatTwoResponsesHaveTheSameBody(t *testing.T) {
	const tag = `ETag: "a"`
	modified := "Accept-Ranges: bytes|Last-Modified: " + date(-50)
	for _, c := range []struct {
		name, stored, other string
		want                bool
	}{
		{"the same tag", tag, tag, true},
		{"another tag", tag, `ETag: "b"`, false},
		{"9110 8.8.3: a weak tag", `ETag: W/"a"`, `ETag: W/"a"`, false},
		{"9110 8.8.2.2: the same time", modified, modified, true},
		{"another time", modified, "Last-Modified: " + date(-49), false},
		{"another coding", tag, tag + "|Content-Encoding: gzip", false},
		{"nothing to compare", "", "", false},
	} {
		o, other := storedObject(t, Policy{}, "Cache-Control: max-age=60|"+
			c.stored), storedObject(t, Policy{}, "Cache-Control: max-age=60|"+c.other)
		if got := o.SameBody(fieldsOf(c.stored), &other, fieldsOf(c.other)); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

func TestAPartNeedsAValidRangeThatAgreesWithItsLength(t *testing.T) {
	for _, c := range []struct {
		contentRange string
		length       int64
		want         Reason
	}{
		{"Bytes 0-0/1", 1, None}, {"bytes 0-0/1", -1, None}, {"bytes 0-0/1", 0, Range},
		{"bytes 0-0/1|Content-Encoding: br", 1, None}, {"bytes 0-0/1|Content-Encoding: br", -1, Range},
		{"bytes x-0/1", -1, Range}, {"bytes 0-x/1", -1, Range}, {"bytes 0-0/x", -1, Range},
		{"bytes 1-0/2", -1, Range}, {"bytes 0-1/1", -1, Range}, {"lines 0-0/1", -1, Range},
	} {
		q, r := NewRequest("GET", nil), responseOf(206, `Cache-Control: max-age=5|ETag: "a"|Content-Range: `+c.contentRange)
		r.Length = c.length
		if _, _, got := new(Policy).StorePart(&q, r); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestAHeadDescribesAnotherBodyOnlyIfItsContentFieldsAgree(t *testing.T) {
	o := &Object{Status: 200}
	for name, describes := range map[string]bool{
		"ETag": true, "Last-Modified": true, "Repr-Digest": true, "Content-Type": true, "Date": false,
	} {
		stored := fieldsOf(name + ": 1")
		if !o.SameDescription(stored, o, stored) || o.SameDescription(stored, o, fieldsOf(name+": 2")) == describes {
			t.Errorf("%s describes the body: %v", name, !describes)
		}
	}
	tag, missing := fieldsOf(`ETag: "a"`), &Object{Status: 404}
	if o.SameDescription(tag, o, fieldsOf(`Digest: "a"`)) {
		t.Error("the names of fields are ignored")
	}
	if o.SameDescription(tag, missing, tag) || o.SameBody(tag, missing, tag) {
		t.Error("the status is ignored")
	}
}

func TestOnlyAStrongValidatorJoinsHeadsThatDifferInAnUnknownField(t *testing.T) {
	o := &Object{Status: 200}
	for validator, want := range map[string]bool{`ETag: "a"`: true, `ETag: W/"a"`: false, "Server: none": false} {
		head := func(nonce string) []h1.Field { return append(fieldsOf(validator), fieldsOf("X-Nonce: "+nonce)...) }
		if got := o.SameDescription(head("1"), o, head("2")); got != want {
			t.Errorf("%s: got %v, want %v", validator, got, want)
		}
	}
}

func TestARequestForTooManyRangesGoesToTheBackend(t *testing.T) {
	for count, want := range map[int]Reason{MaxRanges: None, MaxRanges + 1: Range} {
		q := NewRequest("GET", fieldsOf("Range: bytes=0-0"+strings.Repeat(",2-2", count-1)))
		if got := q.Bypass(); got != want {
			t.Errorf("%d ranges: got %q, want %q", count, got, want)
		}
	}
}
