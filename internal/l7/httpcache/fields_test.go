package httpcache

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

func linesOf(fields []h1.Field) string {
	var lines []string
	for _, f := range fields {
		lines = append(lines, f.Name+": "+f.Value)
	}
	return strings.Join(lines, "|")
}

func TestStoredFieldsAreThoseForLaterClients(t *testing.T) {
	day := "|Date: " + date(0)
	for _, c := range []struct{ name, response, want string }{
		{"9111 3.1: fields of the connection",
			"Connection: a, X|Keep-Alive: 1|X: 1|A: 1|B: 2|Proxy-Authenticate: y|TE: z|Upgrade: u" + day, "B: 2" + day},
		{"9111 3.1: Age and Content-Length are computed", "Age: 3|Content-Length: 3|B: 2" + day, "B: 2" + day},
		{"9111 5.2.2.4: no-cache with a list", `Cache-Control: no-cache="a, b", max-age=5|A: 1|B: 2|C: 3` +
			day, `Cache-Control: no-cache="a, b", max-age=5|C: 3` + day},
		{"9111 5.2.2.7: private with a list", `Cache-Control: private="Set-Cookie", max-age=5|Set-Cookie: 1` +
			day, `Cache-Control: private="Set-Cookie", max-age=5` + day},
		{"9213 2.1: a list in CDN-Cache-Control", `CDN-Cache-Control: no-cache="a", max-age=5|A: 1|B: 2` +
			day, `CDN-Cache-Control: no-cache="a", max-age=5|B: 2` + day},
		{"Set-Cookie is never stored", "Set-Cookie: a|B: 2" + day, "B: 2" + day},
		{"only Connection lists fields of the connection", "A: b|B: 2" + day, "A: b|B: 2" + day},
		{"9110 6.6.1: no Date", "B: 2", "B: 2" + day},
	} {
		if got := linesOf(AppendStored(nil, fieldsOf(c.response), received)); got != c.want {
			t.Errorf("%s:\n%s\nwant\n%s", c.name, got, c.want)
		}
	}
}

func TestListedFieldsAreForOneClient(t *testing.T) {
	response := `Cache-Control: no-cache="set-cookie, connection", max-age=5|Set-Cookie: 1|Connection: a|B: 2|Set-Cookie: 3`
	if got, want := linesOf(AppendUnshared(nil, fieldsOf(response))), "Set-Cookie: 1|Set-Cookie: 3"; got != want {
		t.Errorf("9111 5.2.2.4: %s, want %s", got, want)
	}
}

func TestSetCookieIsNoReasonWhenItIsNotStored(t *testing.T) {
	q := NewRequest("GET", nil)
	if _, reason := (&Policy{}).Store(&q,
		responseOf(200, `Cache-Control: no-cache="set-cookie", max-age=5|Set-Cookie: a`)); reason != None {
		t.Errorf("not stored: %s", reason)
	}
}

func TestNotModifiedUpdatesStoredFields(t *testing.T) {
	for _, c := range []struct{ name, stored, notModified, want string }{
		{"9111 3.2: fields of a 304 replace all lines", "A: 1|A: 2|B: 3|Date: 1", "a: 4|Date: 2", "B: 3|a: 4|Date: 2"},
		{"9111 3.2: the body stays as it is", "Content-Length: 3|Content-Encoding: br",
			"Content-Length: 0|Content-Encoding: gzip", "Content-Length: 3|Content-Encoding: br"},
		{"a weak tag stays", `ETag: W/"a"|A: 1`, `ETag: "a"|A: 2`, `ETag: W/"a"|A: 2`},
		{"a strong tag becomes weak", `ETag: "a"`, `ETag: W/"a"|Content-Range: x`, `ETag: W/"a"`},
		{"9111 4.2.3: a 304 without Date is not as old as the stored response", "A: 1|Date: 1", "", "A: 1"},
	} {
		if got := linesOf(AppendUpdated(nil, fieldsOf(c.stored), fieldsOf(c.notModified))); got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}

func TestNotModifiedMustNameTheStoredVersion(t *testing.T) {
	for _, c := range []struct {
		name, stored, notModified string
		want                      bool
	}{
		{"9111 4.3.4: the same tag", `ETag: "a"`, `ETag: "a"`, true},
		{"9111 4.3.4: another tag", `ETag: "a"`, `ETag: "b"`, false},
		{"9111 4.3.4: a weaker tag", `ETag: W/"a"`, `ETag: "a"`, true},
		{"9111 4.3.4: no tag", `ETag: "a"`, "", true},
		{"9111 4.3.4: no stored tag", "", `ETag: "a"`, true},
	} {
		if got := Updates(fieldsOf(c.stored), fieldsOf(c.notModified)); got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

func TestFetchesHaveTheConditionsOfTheCache(t *testing.T) {
	client := `A: 1|If-None-Match: "x"|If-Modified-Since: x|If-Range: x|Range: bytes=0-1|Cache-Control: no-cache|Pragma: no-cache|` +
		"X-Original-URL: /x|X-Rewrite-URL: /x|X-HTTP-Method: PUT|X-HTTP-Method-Override: PUT|X-Method-Override: PUT|" +
		"X-Host: x|X-Original-Host: x|X-HTTP-Host-Override: x"
	for _, c := range []struct {
		name, stored string
		reload       bool
		want         string
	}{
		{"nothing is stored", "", false, "A: 1"},
		{"empty validators", "ETag:|Last-Modified:", false, "A: 1"},
		{"9111 4.3.1: the stored validators", `ETag: "a"|Last-Modified: b`, false, `A: 1|If-None-Match: "a"|If-Modified-Since: b`},
		{"9111 5.2: a client that may reload", "", true, "A: 1|Cache-Control: no-cache|Pragma: no-cache"},
	} {
		q := NewRequest("GET", fieldsOf(client))
		q.Reload = c.reload
		if got := linesOf(AppendFetch(nil, &q, fieldsOf(c.stored))); got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}

func TestUnsatisfiedRangesAreNotCacheable(t *testing.T) {
	stored := `ETag: "a"|Content-Type: b|Cache-Control: max-age=60|Expires: x|Last-Modified: x|Vary: e|Date: f`
	if got, want := linesOf(AppendUnsatisfied(fieldsOf("A: 1"), fieldsOf(stored))), "A: 1|Vary: e|Date: f"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}

func TestNotModifiedResponsesDoNotDescribeTheBody(t *testing.T) {
	stored := `ETag: "a"|Content-Type: b|Content-Language: de|Content-Encoding: br|Content-Location: /c|Content-Security-Policy: d|Vary: e` +
		"|Content-MD5: f|Content-Digest: g|Repr-Digest: h"
	want := `ETag: "a"|Content-Location: /c|Content-Security-Policy: d|Vary: e`
	if got := linesOf(AppendNotModified(nil, fieldsOf(stored))); got != want {
		t.Errorf("9110 15.4.5: %s, want %s", got, want)
	}
}

func TestUnknownFieldsOfAnyLengthPassBothWays(t *testing.T) {
	for length := range 40 {
		fields := fieldsOf("Date: x|" + strings.Repeat("c", length) + ": 1")
		q := NewRequest("GET", fields)
		if len(AppendFetch(nil, &q, nil)) != 2 || len(AppendStored(nil, fields, received)) != 2 {
			t.Errorf("a name of %d bytes is dropped", length)
		}
	}
}
