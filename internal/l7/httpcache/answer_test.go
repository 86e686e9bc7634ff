package httpcache

import (
	"fmt"
	"mime"
	"mime/multipart"
	"strings"
	"testing"
	"time"
)

// The stored body has 10 bytes.
func TestStoredResponsesAnswerConditionsAndRanges(t *testing.T) {
	const tag = `ETag: "a"`
	modified := "Last-Modified: " + date(-100)
	for _, c := range []struct {
		name, stored, request string
		want                  string // the status and the ranges as offset+length
	}{
		{"no condition", tag, "", "200"},
		{"9110 13.1.2: the same tag", tag, `If-None-Match: "a"`, "304"},
		{"9110 13.1.2: another tag", tag, `If-None-Match: "b"`, "200"},
		{"9110 13.1.2: one of a list", tag, `If-None-Match: "b", W/"a"`, "304"},
		{"9110 13.1.2: one of two lines", tag, `If-None-Match: "b"|If-None-Match: "a"`, "304"},
		{"9110 13.1.2: a tag with a comma", `ETag: "a,b"`, `If-None-Match: "a,b"`, "304"},
		{"9110 13.1.2: *", "", "If-None-Match: *", "304"},
		{"9110 13.1.2: no stored tag", "", `If-None-Match: "a"`, "200"},
		{"9110 13.1.2: a stored weak tag", `ETag: W/"a"`, `If-None-Match: "a"`, "304"},
		{"9110 13.1.3: the same time", modified, "If-Modified-Since: " + date(-100), "304"},
		{"9110 13.1.3: a later time", modified, "If-Modified-Since: " + date(-50), "304"},
		{"9110 13.1.3: an earlier time", modified, "If-Modified-Since: " + date(-101), "200"},
		{"9110 13.1.3: the form of RFC 850", modified, "If-Modified-Since: " +
			received.Add(-100*time.Second).Format("Monday, 02-Jan-06 15:04:05 GMT"), "304"},
		{"9110 13.1.3: a malformed time", modified, "If-Modified-Since: x", "200"},
		{"9110 13.1.3: ignored beside If-None-Match", tag + "|" + modified, `If-None-Match: "b"|If-Modified-Since: ` + date(-100), "200"},
		{"9111 4.3.2: Date in place of Last-Modified", "Date: " + date(-20), "If-Modified-Since: " + date(-20), "304"},
		{"9111 4.3.2: an earlier time than Date", "Date: " + date(-20), "If-Modified-Since: " + date(-21), "200"},

		{"9110 14.1.2: first and last", "", "Range: bytes=2-4", "206 2+3"},
		{"9110 14.1.2: to the end", "", "Range: Bytes=2-", "206 2+8"},
		{"9110 14.1.2: the last bytes", "", "Range: bytes=-3", "206 7+3"},
		{"9110 14.1.2: more last bytes than there are", "", "Range: bytes=-30", "206 0+10"},
		{"9110 14.1.2: past the end", "", "Range: bytes=8-99999999999999999999", "206 8+2"},
		{"9110 14.1.2: several", "", "Range: bytes=0-0, 5-6,-1", "206 0+1 5+2 9+1"},
		{"9110 14.1.2: one of several is behind the end", "", "Range: bytes=0-0,20-", "206 0+1"},
		{"9110 14.1.2: behind the end", "", "Range: bytes=10-", "416"},
		{"9110 14.1.2: the last 0 bytes", "", "Range: bytes=-0", "416"},
		{"9110 14.2: another unit", "", "Range: lines=1-2", "200"},
		{"9110 14.2: malformed", "", "Range: bytes=4-2", "200"},
		{"9110 14.2: no range", "", "Range: bytes=", "200"},
		{"9110 14.2: a sign", "", "Range: bytes=+1-2", "200"},
		{"9110 17.15: more bytes than the body", "", "Range: bytes=0-,0-", "200"},
		{"9110 17.15: more than MaxRanges", "", "Range: bytes=0-0,1-1,2-2,3-3,4-4,5-5,6-6,7-7,8-8", "200"},
		{"9110 13.2.2: 304 precedes a range", tag, `If-None-Match: "a"|Range: bytes=0-1`, "304"},
		{"9110 13.1.5: the same tag", tag, `If-Range: "a"|Range: bytes=0-1`, "206 0+2"},
		{"9110 13.1.5: another tag", tag, `If-Range: "b"|Range: bytes=0-1`, "200"},
		{"9110 13.1.5: a weak tag", `ETag: W/"a"`, `If-Range: W/"a"|Range: bytes=0-1`, "200"},
		{"9110 13.1.5: the same time", modified, "If-Range: " + date(-100) + "|Range: bytes=0-1", "206 0+2"},
		{"9110 13.1.5: a later time", modified, "If-Range: " + date(-99) + "|Range: bytes=0-1", "200"},
		{"a date for a compressed body", modified + "|Content-Encoding: gzip", "Range: bytes=0-1|If-Range: " + date(-100), "200"},
		{"a date for a plain body", modified + "|Content-Encoding: identity", "Range: bytes=0-1|If-Range: " + date(-100), "206 0+2"},
		{"a date without Last-Modified", "", "Range: bytes=0-1|If-Range: Thu, 01 Jan 1970 00:00:00 GMT", "200"},
		{"an empty tag", "", "If-None-Match:", "200"},
		{"an empty member", "", "Range: bytes=,0-1", "206 0+2"},
		{"one byte past the end", "", "Range: bytes=9-10", "206 9+1"},
		{"no hyphen", "", "Range: bytes=1", "200"},
		{"only a hyphen", "", "Range: bytes=-", "200"},
		{"a malformed end", "", "Range: bytes=0-x", "200"},
		{"no unit", "", "Range: 0-1", "200"},
		{"9110 8.8.2.2: a time that is no strong validator", "Last-Modified: " + date(0), "If-Range: " + date(0) +
			"|Range: bytes=0-1", "200"},
	} {
		q := NewRequest("GET", fieldsOf(c.request))
		o := storedObject(t, Policy{}, "Cache-Control: max-age=60|"+c.stored)
		a := o.Answer(&q, fieldsOf(c.stored), 10)
		if got := describe(&a); got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}

func describe(a *Answer) string {
	s := fmt.Sprint(a.Status)
	for _, r := range a.Ranges() {
		s += fmt.Sprintf(" %d+%d", r.Offset, r.Length)
	}
	return s
}

func TestRangesAreIgnoredWhereTheyDoNotApply(t *testing.T) {
	for _, c := range []struct {
		name, method string
		status       uint16
		length       int64
	}{
		{"9110 14.2: HEAD", "HEAD", 200, 10},
		{"9110 14.2: a stored 404", "GET", 404, 10},
		{"a body of unknown length", "GET", 200, -1},
		{"an empty body", "GET", 200, 0},
	} {
		q := NewRequest(c.method, fieldsOf("Range: bytes=0-1"))
		o := Object{Status: c.status}
		if a := o.Answer(&q, nil, c.length); a.Status != int(c.status) {
			t.Errorf("%s: status %d", c.name, a.Status)
		}
	}
	q := NewRequest("GET", fieldsOf("If-None-Match: *"))
	if a := (&Object{Status: 404}).Answer(&q, nil, 10); a.Status != 404 {
		t.Errorf("9110 13.2.1: the condition of a stored 404 was evaluated: %d", a.Status)
	}
}

// The standard library reads what AppendPart writes.
func TestPartsAreMultipart(t *testing.T) {
	const body, boundary = "0123456789", "b0"
	var message []byte
	for _, r := range []ByteRange{{0, 1}, {5, 2}} {
		message = AppendPart(message, boundary, "text/plain", r, int64(len(body)))
		message = append(message, body[r.Offset:r.Offset+r.Length]...)
	}
	message = AppendPartsEnd(message, boundary)

	_, parameters, err := mime.ParseMediaType("multipart/byteranges; boundary=" + boundary)
	if err != nil {
		t.Fatal(err)
	}
	form := multipart.NewReader(strings.NewReader(string(message)), parameters["boundary"])
	for _, want := range []string{"bytes 0-0/10 text/plain 0", "bytes 5-6/10 text/plain 56"} {
		part, err := form.NextPart()
		if err != nil {
			t.Fatal(err)
		}
		text := make([]byte, 10)
		n, _ := part.Read(text)
		if got := part.Header.Get("Content-Range") + " " + part.Header.Get("Content-Type") + " " + string(text[:n]); got != want {
			t.Errorf("part %q, want %q", got, want)
		}
	}
	if got := string(AppendContentRange(nil, ByteRange{}, 10)); got != "bytes */10" {
		t.Errorf("9110 14.4: Content-Range of a 416: %q", got)
	}
}

func TestAResponseThatIsNotStoredStillAnswersConditions(t *testing.T) {
	for _, c := range [][3]string{
		{"", "", "200"}, {"", "Range: bytes=1-2", "206 1+2"}, {`ETag: "a"`, `If-None-Match: "a"`, "304"},
		{"Last-Modified: " + date(-5), "If-Modified-Since: " + date(-5), "304"},
		{"", "If-Modified-Since: " + date(5), "200"}, {"", "Range: bytes=1-2|If-Modified-Since: " + date(5), "206 1+2"},
	} {
		q := NewRequest("GET", fieldsOf(c[1]))
		if a := AnswerUnstored(&q, responseOf(200, c[0])); describe(&a) != c[2] {
			t.Errorf("%q: got %s", c, describe(&a))
		}
	}
}
