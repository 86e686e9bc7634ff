package httpcache

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

// received is the time at which the responses of the tables arrive.
var received = time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)

// date returns the HTTP date so many seconds after received.
func date(seconds int) string {
	return received.Add(time.Duration(seconds) * time.Second).Format(dateLayout)
}

// fieldsOf parses "Name: value" lines that are separated by "|".
func fieldsOf(lines string) (fields []h1.Field) {
	for line := range strings.SplitSeq(lines, "|") {
		if name, value, ok := strings.Cut(line, ":"); ok {
			fields = append(fields, h1.Field{Name: strings.TrimSpace(name), Value: strings.TrimSpace(value)})
		}
	}
	return fields
}

func responseOf(status int, lines string) *Response {
	return &Response{Status: status, Fields: fieldsOf(lines), Length: 10, Asked: received, Received: received}
}

// The rows without a reason are stored.
func TestStoreFollowsTheRulesOfSharedCaches(t *testing.T) {
	for _, c := range []struct {
		name, request string
		status        int
		response      string
		want          Reason
	}{
		{"9111 3: max-age", "", 200, "Cache-Control: max-age=60", None},
		{"9111 3: Expires", "", 200, "Expires: " + date(60), None},
		{"9111 3: nothing is stated", "", 200, "", NoLifetime},
		{"9111 3: nothing but a validator is stated", "", 200, `ETag: "a"`, NoLifetime},
		{"9111 3: any final status with a lifetime", "", 599, "Cache-Control: max-age=60", None},
		{"9111 3: a status that is not cacheable by itself", "", 302, `Cache-Control: no-cache|ETag: "a"`, NoLifetime},
		{"9111 3.3: partial content", "", 206, "Cache-Control: max-age=60|Content-Range: bytes 0-9/20", Range},
		{"9110 15.5.17: an unsatisfied range", "", 416, "Cache-Control: max-age=60", Range},
		{"9111 3.5: Authorization", "Authorization: x", 200, "Cache-Control: max-age=60", Authorization},
		{"9111 3.5: Authorization and public", "Authorization: x", 200, "Cache-Control: max-age=60, public", None},
		{"9111 3.5: Authorization and s-maxage", "Authorization: x", 200, "Cache-Control: s-maxage=60", None},
		{"9111 3.5: Authorization and a malformed s-maxage", "Authorization: x", 200, `Cache-Control: s-maxage=x|ETag: "a"`, Authorization},
		{"9111 3.5: Authorization and must-revalidate", "Authorization: x", 200, "Cache-Control: max-age=60, must-revalidate", None},
		{"9111 3.5: Authorization and proxy-revalidate", "Authorization: x", 200,
			"Cache-Control: max-age=60, proxy-revalidate", Authorization},
		{"9111 4.1: Vary: *", "", 200, "Cache-Control: max-age=60|Vary: *", Vary},
		{"9111 4.1: * in the second line of Vary", "", 200, "Cache-Control: max-age=60|Vary: ,|Vary: a, *", Vary},
		{"9111 5.2.2.3: must-understand with a known status", "", 200, "Cache-Control: max-age=60, no-store, must-understand", None},
		{"9111 5.2.2.3: must-understand with an unknown status", "", 599, "Cache-Control: max-age=60, must-understand", Status},
		{"9111 5.2.2.4: no-cache with a validator", "", 200, `Cache-Control: no-cache|ETag: "a"`, None},
		{"9111 5.2.2.4: no-cache without a validator", "", 200, "Cache-Control: no-cache", NoLifetime},
		{"9111 5.2.2.5: no-store", "", 200, "Cache-Control: max-age=60, No-Store", NoStore},
		{"9111 5.2.2.5: no-store after a malformed string", "", 200, `Cache-Control: max-age=60, a="b, no-store`, NoStore},
		{"9111 5.2.2.5: no-store in a string is no directive", "", 200, `Cache-Control: a="no-store", max-age=60`, None},
		{"9111 5.2.2.7: private", "", 200, "Cache-Control: max-age=60, private", Private},
		{"9111 5.2.2.7: private concerns one field", "", 200, `Cache-Control: max-age=60, private="a"`, None},
		{"9111 5.2.2.7: private with an empty list", "", 200, `Cache-Control: max-age=60, private=""`, Private},
		{"9111 7.3: Set-Cookie", "", 200, "Cache-Control: max-age=60|Set-Cookie: a=b", SetCookie},
		{"9111 7.3: Set-Cookie and public", "", 200, "Cache-Control: public, s-maxage=60|Set-Cookie: a=b", SetCookie},
		{"9111 5.2.2.4: Set-Cookie that no-cache lists", "", 200, `Cache-Control: max-age=60, no-cache="set-cookie"|Set-Cookie: a=b`, None},
		{"9110 15.5.1: a status that describes the request", "", 400, "Cache-Control: max-age=60", Status},
		{"6585 4: a status that describes the client", "", 429, "Cache-Control: max-age=60", Status},
		{"9842 8: a body for clients with a dictionary", "", 200, "Cache-Control: max-age=60|Content-Encoding: dcb", Encoding},
		{"9213 2.2: a lifetime beside Cache-Control: no-store", "", 200, "CDN-Cache-Control: max-age=60|Cache-Control: no-store", None},
		{"9213 2.2: no-store beside Cache-Control: max-age", "", 200, "CDN-Cache-Control: no-store|Cache-Control: max-age=60", NoStore},
		{"9213 2.2: an invalid structured field", "", 200, "CDN-Cache-Control: max-age=60, &|Cache-Control: no-store", NoStore},
		{"an empty ETag is no validator", "", 200, "Cache-Control: no-cache|ETag:", NoLifetime},
		{"Last-Modified is a validator", "", 200, "Cache-Control: no-cache|Last-Modified: " + date(-5), None},
		{"public with a validator", "", 200, `Cache-Control: public|ETag: "a"`, None},
		{"an empty stale window", "", 200, "Cache-Control: max-age=0, stale-if-error=0", NoLifetime},
		{"no-cache and max-age with any status", "", 302, `Cache-Control: no-cache, max-age=0|ETag: "a"`, None},
		{"no-cache and s-maxage with any status", "", 302, `Cache-Control: no-cache, s-maxage=0|ETag: "a"`, None},
		{"a malformed public", "Authorization: x", 200, "Cache-Control: max-age=60, public x", Authorization},
		{"a public with an empty value", "Authorization: x", 200, "Cache-Control: max-age=60, public=", Authorization},
		{"s-maxage before max-age", "Authorization: x", 200, "Cache-Control: s-maxage=60, max-age=60", None},
		{"an empty s-maxage", "Authorization: x", 200, `Cache-Control: s-maxage=""|ETag: "a"`, Authorization},
		{"a malformed private", "", 200, "Cache-Control: max-age=60, private=a b", Private},
		{"text after the list in private", "", 200, `Cache-Control: max-age=60, private="a"b`, Private},
		{"a malformed list in private", "", 200, `Cache-Control: max-age=60, private="a b"`, Private},
		{"an empty member in private", "", 200, `Cache-Control: max-age=60, private="a,"`, None},
		{"Set-Cookie in another list", "", 200, `Cache-Control: max-age=60, private="a", b="set-cookie"|Set-Cookie: a`, SetCookie},
		{"Set-Cookie in a malformed list", "", 200, `Cache-Control: no-cache="set-cookie, a b"|ETag: "a"|Set-Cookie: a`, SetCookie},
		{"a cookie and no stale window", "Cookie: a", 200, `Cache-Control: max-age=0, stale-while-revalidate=0|ETag: "a"`, Credentials},
		{"the other dictionary coding", "", 200, "Cache-Control: max-age=60|Content-Encoding: gzip, dcz", Encoding},
		{"an event stream that is never fresh", "", 200, `Cache-Control: no-cache|ETag: "a"|Content-Type: text/event-stream`, EventStream},
		{"9213: max-age and Authorization", "Authorization: x", 200, "CDN-Cache-Control: max-age=60", Authorization},
		{"9213: s-maxage and Authorization", "Authorization: x", 200, "CDN-Cache-Control: s-maxage=5", None},
		{"9213: s-maxage=0 and Authorization", "Authorization: x", 200, `CDN-Cache-Control: s-maxage=0, max-age=5|ETag: "a"`, Credentials},
		{"9213: a negative s-maxage", "Authorization: x", 200, `CDN-Cache-Control: s-maxage=-1|ETag: "a"`, Authorization},
		{"9213: public is switched off", "Authorization: x", 200, "CDN-Cache-Control: max-age=60, public=?0", Authorization},
		{"9213: private with a number", "", 200, "CDN-Cache-Control: max-age=60, private=0", Private},
		{"9213: private lists Set-Cookie", "", 200, `CDN-Cache-Control: private="set-cookie", max-age=60|Set-Cookie: a`, None},
		{"9213: another list", "", 200, `CDN-Cache-Control: max-age=60, private="a", b="set-cookie"|Set-Cookie: a`, SetCookie},
		{"9213: an invalid field alone", "", 200, "CDN-Cache-Control: max-age=60, &", NoLifetime},
		{"9213: a wrong type before a right one", "", 200, `CDN-Cache-Control: max-age="5", s-maxage=5`, NoLifetime},
		{"9213 2.1: a value of the wrong type", "", 200, `CDN-Cache-Control: max-age="60"|Cache-Control: no-store`, NoStore},
	} {
		q := NewRequest("GET", fieldsOf(c.request))
		if _, got := (&Policy{}).Store(&q, responseOf(c.status, c.response)); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

func TestWhyReturnsEveryReason(t *testing.T) {
	q := NewRequest("GET", fieldsOf("Authorization: x"))
	r := responseOf(200, "Cache-Control: private, no-store|Set-Cookie: a=b")
	want := []Reason{NoStore, Private, Authorization, SetCookie, NoLifetime}
	if got := (&Policy{}).Why(&q, r); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// The lifetime is in seconds; -1 means that the response is not stored.
func TestLifetimeIsTheFirstOfTheStatedOnes(t *testing.T) {
	policies := map[string]Policy{"": {}, "ttl": {TTL: time.Minute}, "heuristic": {TTL: time.Minute, Heuristic: true}}
	for _, c := range []struct {
		name, policy string
		status       int
		response     string
		want         int32
	}{
		{"9111 1.2.2: more seconds than an int32 holds", "", 200, "Cache-Control: max-age=99999999999", maxSeconds},
		{"9111 4.2.1: s-maxage precedes max-age", "", 200, "Cache-Control: max-age=60, s-maxage=5", 5},
		{"9111 4.2.1: s-maxage in a second line", "", 200, "Cache-Control: max-age=60|Cache-Control: s-maxage=5", 5},
		{"9111 4.2.1: max-age precedes Expires", "", 200, "Cache-Control: max-age=60|Expires: " + date(-5), 60},
		{"9111 4.2.1: the first of two", "", 200, "Cache-Control: max-age=60, max-age=5", 60},
		{"9111 4.2.1: a malformed number is stale", "", 200, `Cache-Control: max-age=a5|ETag: "a"`, 0},
		{"9111 4.2.1: a malformed first number is stale", "", 200, `Cache-Control: max-age='5', max-age=5|ETag: "a"`, 0},
		{"9111 4.2.1: a negative number is stale", "", 200, `Cache-Control: max-age=-5|ETag: "a"`, 0},
		{"9111 4.2.1: a fraction is stale", "", 200, `Cache-Control: max-age=5.0|ETag: "a"`, 0},
		{"9111 4.2.1: no number is stale", "", 200, `Cache-Control: max-age|ETag: "a"`, 0},
		{"9111 5.2: a space before the equals sign", "", 200, `Cache-Control: max-age =5|ETag: "a"`, 0},
		{"9111 5.2: a space after the equals sign", "", 200, `Cache-Control: max-age= 5|ETag: "a"`, 0},
		{"9111 5.2: a missing comma", "", 200, `Cache-Control: max-age=5 public|ETag: "a"`, 0},
		{"9111 5.2: a quoted number", "", 200, `Cache-Control: max-age="5"`, 5},
		{"9111 5.2: leading zeros", "", 200, "Cache-Control: max-age=005", 5},
		{"9111 5.2: names in any case, unknown ones beside them", "", 200, `Cache-Control: x="max-age=1", y, Max-Age=5`, 5},
		{"9111 5.2.2.4: no-cache beside a lifetime", "", 200, `Cache-Control: no-cache, max-age=5|ETag: "a"`, 0},
		{"9111 5.2.2.4: no-cache for one field", "", 200, `Cache-Control: no-cache="x", max-age=5`, 5},
		{"9111 5.3: Expires counts from Date", "", 200, "Date: " + date(-10) + "|Expires: " + date(20), 30},
		{"9111 5.3: a Date behind Expires", "", 200, "Date: " + date(40) + "|Expires: " + date(30) + `|ETag: "a"`, 0},
		{"9111 5.3: a malformed Date is that of the receipt", "", 200, "Date: x|Expires: " + date(20), 20},
		{"9111 5.3: Expires: 0", "ttl", 200, `Expires: 0|ETag: "a"`, 0},
		{"9111 5.3: an empty Expires", "ttl", 200, `Expires:|ETag: "a"`, 0},
		{"9111 5.3: the first Expires is malformed", "", 200, "Expires: x|Expires: " + date(20) + `|ETag: "a"`, 0},
		{"9111 4.2.2: a tenth of the time since Last-Modified", "heuristic", 200, "Last-Modified: " + date(-500), 50},
		{"9111 4.2.2: at most a day", "heuristic", 200, "Last-Modified: " + date(-500*86400), 86400},
		{"9111 4.2.2: not for other statuses", "heuristic", 403, "Last-Modified: " + date(-500), -1},
		{"9111 4.2.2: other statuses with public", "heuristic", 599, "Cache-Control: public|Last-Modified: " + date(-500), 50},
		{"9111 4.2.2: the policy's lifetime without Last-Modified", "heuristic", 200, "", 60},
		{"9111 4.2.2: the policy's lifetime", "ttl", 200, "Last-Modified: " + date(-500), 60},
		{"9111 4.2.2: a 404 with Last-Modified", "heuristic", 404, "Last-Modified: " + date(-500), 50},
		{"the policy's lifetime is no lifetime of a 404, even a public one", "ttl", 404, "Cache-Control: public", -1},
		{"9111 4.2.2: the policy's lifetime is no lifetime of an error", "ttl", 500, "", -1},
		{"9111 5.4: Pragma without Cache-Control", "ttl", 200, "Pragma: no-cache", -1},
		{"9111 5.4: Pragma beside Cache-Control", "ttl", 200, "Pragma: no-cache|Cache-Control: max-age=5", 5},
		{"9213 2.2: CDN-Cache-Control precedes", "", 200,
			"CDN-Cache-Control: max-age=5|Cache-Control: s-maxage=60|Expires: " + date(60), 5},
		{"9213 2.2: CDN-Cache-Control without a lifetime hides the others", "",
			200, "CDN-Cache-Control: x|Cache-Control: max-age=60|Expires: " + date(60), -1},
		{"9213 2.2: an empty CDN-Cache-Control", "", 200, "CDN-Cache-Control:|Cache-Control: max-age=60", 60},
		{"s-maxage=0 precedes max-age", "", 200, `Cache-Control: s-maxage=0, max-age=60|ETag: "a"`, 0},
		{"max-age=0 precedes Expires", "", 200, `Cache-Control: max-age=0|ETag: "a"|Expires: ` + date(60), 0},
		{"a colon in place of the equals sign", "", 200, `Cache-Control: max-age:5|ETag: "a"`, 0},
		{"Last-Modified at Date", "heuristic", 200, "Last-Modified: " + date(0), 60},
		{"the first Last-Modified", "heuristic", 200, "Last-Modified: " + date(-500) + "|Last-Modified: " + date(-50), 50},
		{"the first Date", "", 200, "Date: " + date(-10) + "|Date: " + date(0) + "|Expires: " + date(20), 30},
		{"another Pragma", "ttl", 200, "Pragma: x", 60},
		{"Pragma beside any Cache-Control", "ttl", 200, "Pragma: no-cache|Cache-Control: x", 60},
		{"Pragma beside CDN-Cache-Control", "ttl", 200, "Pragma: no-cache|CDN-Cache-Control: x", 60},
		{"9651 3.2: the last of two equal keys", "", 200, "CDN-Cache-Control: max-age=5, max-age=6", 6},
		{"9651 3.2: keys are lower case", "", 200, "CDN-Cache-Control: Max-Age=5|Cache-Control: max-age=60", 60},
		{"9651 3.2: two lines are one dictionary", "", 200, "CDN-Cache-Control: x|CDN-Cache-Control: max-age=5", 5},
	} {
		q, p := NewRequest("GET", nil), policies[c.policy]
		o, reason := p.Store(&q, responseOf(c.status, c.response))
		if got := o.Lifetime; reason == NoLifetime && c.want != -1 || reason == None && got != c.want {
			t.Errorf("%s: lifetime %d, reason %q, want %d", c.name, got, reason, c.want)
		}
	}
}

// Times are in seconds after the receipt of the response.
func TestAgeCountsFromWhereTheResponseWasMade(t *testing.T) {
	for _, c := range []struct {
		name, response string
		delay          int
		want           int64
	}{
		{"9111 4.2.3: no Age", "", 0, 0},
		{"9111 4.2.3: the time that the backend took", "", 7, 7},
		{"9111 4.2.3: Age and the time that the backend took", "Age: 30", 7, 37},
		{"9111 4.2.3: an old Date, rounded down", "Date: " + date(-50), 7, 49},
		{"9111 4.2.3: the second before", "Date: " + date(-1), 0, 0},
		{"9111 4.2.3: an old Date and a higher Age", "Age: 60|Date: " + date(-50), 0, 60},
		{"9111 4.2.3: a Date in the future", "Age: 60|Date: " + date(50), 0, 60},
		{"9111 5.1: the first of a list", "Age: 30, 0", 0, 30},
		{"9111 5.1: the first of two lines", "Age: 0|Age: 30", 0, 0},
		{"9111 5.1: a fraction is ignored", "Age: 30.0", 0, 0},
		{"9111 5.1: a negative number is ignored", "Age: -30", 0, 0},
		{"9111 5.1: text is ignored", "Age: x", 0, 0},
		{"9111 1.2.2: more seconds than an int32 holds", "Age: 99999999999", 0, maxSeconds},
	} {
		q := NewRequest("GET", nil)
		r := responseOf(200, "Cache-Control: max-age=60|"+c.response)
		r.Asked = received.Add(-time.Duration(c.delay) * time.Second)
		o, reason := (&Policy{}).Store(&q, r)
		if got := o.Age(received); got != c.want || reason != None {
			t.Errorf("%s: age %d, reason %q, want %d", c.name, got, reason, c.want)
		}
		if got := o.Age(received.Add(5 * time.Second)); got != c.want+5 {
			t.Errorf("%s: age %d after 5 s, want %d", c.name, got, c.want+5)
		}
	}
}

func TestEachStatusIsStoredOrNotByItsClass(t *testing.T) {
	q := NewRequest("GET", nil)
	never := []int{206, 304, 400, 401, 407, 408, 411, 412, 413, 416, 417, 421, 429, 431}
	outsideRFC9110 := []int{207, 208, 226, 418, 423, 424, 425, 428, 429, 431, 451, 506, 507, 508, 510, 511}
	for status := 100; status < 600; status++ {
		storable := status >= 200 && !slices.Contains(never, status)
		known := http.StatusText(status) != "" && !slices.Contains(outsideRFC9110, status)
		for response, want := range map[string]bool{
			"Cache-Control: max-age=5":                  storable,
			"Cache-Control: max-age=5, must-understand": storable && known,
			"Cache-Control: public":                     storable && (status < 300 || status == 301 || status == 308),
			"":                                          slices.Contains([]int{200, 203, 204, 301, 308}, status),
		} {
			if _, reason := (&Policy{TTL: time.Minute}).Store(&q, responseOf(status, response)); (reason == None) != want {
				t.Errorf("%d with %q: reason %q, want stored: %v", status, response, reason, want)
			}
		}
		if want := slices.Contains([]int{500, 502, 503, 504}, status); IsError(status) != want {
			t.Errorf("%d lets a stale response be served: %v", status, !want)
		}
	}
}

func TestStoreChecksTheMethodTheIdentityAndTheSize(t *testing.T) {
	for _, c := range []struct {
		q     Request
		limit int64
		want  Reason
	}{
		{Request{Method: "GET"}, 10, None}, {Request{Method: "GET"}, 9, TooLarge},
		{Request{Method: "HEAD"}, 0, Method}, {Request{Method: "GET", Identified: true}, 0, Authorization},
	} {
		p := Policy{MaxObject: c.limit}
		if _, got := p.Store(&c.q, responseOf(200, "Cache-Control: max-age=5")); got != c.want || p.IsPersonal(&c.q, nil) != c.q.Identified {
			t.Errorf("%+v: reason %q, personal: %v", c, got, p.IsPersonal(&c.q, nil))
		}
	}
}

func TestThePrecheckAgreesWithStore(t *testing.T) {
	q := NewRequest("GET", nil)
	for _, p := range []Policy{{}, {TTL: time.Minute}, {Heuristic: true}} {
		for _, control := range []string{"", "|Expires: 0", "public", "no-cache", "max-age=0", "s-maxage=0", "max-age=5, private",
			"max-age=5, no-store", "max-age=5, no-store, must-understand", "max-age=5|Set-Cookie: a"} {
			r := responseOf(200, "Last-Modified: "+date(-500)+"|Cache-Control: "+control)
			if _, reason := p.Store(&q, r); p.MayStore(r.Fields) != (reason == None) {
				t.Errorf("%+v, %s: Store gives the reason %q, and MayStore disagrees", p, control, reason)
			}
		}
	}
}
