package httpcache

import (
	"slices"
	"testing"
)

func TestUnsafeMethodsInvalidateWhenTheySucceed(t *testing.T) {
	for _, c := range []struct {
		method string
		status int
		want   bool
	}{
		{"POST", 200, true}, {"PUT", 204, true}, {"DELETE", 303, true}, {"M-SEARCH", 200, true}, {"UNKNOWN", 200, true},
		{"POST", 199, false}, {"POST", 399, true}, {"POST", 400, false},
		{"POST", 404, false}, {"POST", 500, false}, {"GET", 200, false}, {"HEAD", 200, false}, {"PROPFIND", 207, false},
	} {
		if got := Invalidates(c.method, c.status); got != c.want {
			t.Errorf("9111 4.4: %s with %d: %v, want %v", c.method, c.status, got, c.want)
		}
	}
}

func TestLocationsOfTheSameOriginAreInvalidated(t *testing.T) {
	for _, c := range []struct {
		name, response string
		want           []string
	}{
		{"no location", "", nil},
		{"relative references", "Location: b?c=d#e|Content-Location: /f", []string{"/x/b?c=d", "/f"}},
		{"the same origin", "Location: HTTP://Example.com:80/b", []string{"/b"}},
		{"a final dot", "Location: http://example.com./b", []string{"/b"}},
		{"another host", "Location: http://example.org/b", nil},
		{"another scheme", "Location: https://example.com/b", nil},
		{"another scheme on the same port", "Location: https://example.com:80/b", nil},
		{"another port", "Location: //example.com:81/b", nil},
		{"the target itself", "Content-Location: a", nil},
		{"bytes as they were sent", "Location: /%62%2f", []string{"/%62%2f"}},
		{"a malformed reference", "Location: http://[/", nil},
	} {
		got := AppendInvalidated(nil, "http", "example.com", "/x/a", fieldsOf(c.response))
		if !slices.Equal(got, c.want) {
			t.Errorf("9111 4.4: %s: %q, want %q", c.name, got, c.want)
		}
	}
}

func TestTagsComeFromTheFieldsOfFourVendors(t *testing.T) {
	const origin = "https://a"
	for _, c := range []struct {
		response string
		want     []string
	}{
		{"Surrogate-Key: a  b|Surrogate-Key: c", []string{"a", "b", "c"}},
		{"xkey: a b|xkey: c", []string{"a", "b", "c"}},
		{"Cache-Tag: a,b c,, d", []string{"a", "b c", "d"}},
		{`Cache-Groups: "a", "b\"";x=1`, []string{"a", "https://a a", `b"`, `https://a b"`}},
		{"Cache-Groups: a", nil}, // a token, no string
		{`Cache-Groups: a, "b"`, nil},
		{`Cache-Groups: "a`, nil},
	} {
		if got := AppendTags(nil, origin, fieldsOf(c.response)); !slices.Equal(got, c.want) {
			t.Errorf("%s: %q, want %q", c.response, got, c.want)
		}
	}
	got := AppendInvalidatedGroups(nil, origin, fieldsOf(`Cache-Group-Invalidation: "a"|Cache-Group-Invalidation: "b"`))
	if want := []string{GroupTag(origin, "a"), GroupTag(origin, "b")}; !slices.Equal(got, want) {
		t.Errorf("9875 3: %q, want %q", got, want)
	}
}

func TestTheDefaultPortOfHTTPSIsTheSameOrigin(t *testing.T) {
	if got := AppendInvalidated(nil, "https", "a", "/", fieldsOf("Location: https://a:443/b")); !slices.Equal(got, []string{"/b"}) {
		t.Errorf("got %q", got)
	}
}

func TestADestinationIsInvalidatedInEachSpelling(t *testing.T) {
	for request, want := range map[string][]string{
		"": nil, "Destination: mailto:a": nil, "Destination: http://[/": nil,
		"Destination: b": {"/x/b"}, "Destination: b^": {"/x/b%5E"}, "Destination: http://other/b^?c": {"/b%5E?c", "/b^?c"},
	} {
		if got := Destination("/x/a", fieldsOf(request)); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", request, got, want)
		}
	}
}
