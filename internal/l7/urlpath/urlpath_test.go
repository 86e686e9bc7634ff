package urlpath

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

func TestReadingsListWhatEachServerMakesOfAPath(t *testing.T) {
	for path, want := range map[string]string{
		"/%61%2eb": "/a.b", "/a%252F": "/a%252F", "/%%32F": "/%252F",
		"/a%2fb": "/a%2Fb /a/b", "/a%5cb": `/a%5Cb /a\b /a/b`, "/a%3bx": "/a%3Bx /a;x /a",
		"/a;x;y/b;z": "/a;x;y/b;z /a/b", "/a///b": "/a///b /a/b",
		"/a/%2e%2e/b": "/a/%2E%2E/b /a/../b /b", "//a/b": "//a/b /a/b /b", "//a": "//a /a /",
		"/a%00b": "/a%00b /a", "/a%0a": "/a%0A /a", "/a%0ab": "/a%0Ab",
		"/a//b;x": "/a//b;x /a//b /a/b;x /a/b",
	} {
		if got, err := Readings(path); err != nil || strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, %v, want %s", path, got, err, want)
		}
	}
}

func TestTheSizeOfAllReadingsIsBounded(t *testing.T) {
	longest := "/" + strings.Repeat("a", (maxReadings-readingCost)/2-2) + ";x"
	if _, err := Readings(longest); err != nil {
		t.Error(err)
	}
	if _, err := Readings(longest + "x"); err == nil {
		t.Error("the readings may exceed their limit")
	}
}

// pathsOf returns "/" followed by each sequence of up to four pieces.
func pathsOf(pieces ...string) []string {
	all, from := []string{"/"}, 0
	for range 4 {
		longest := all[from:]
		from = len(all)
		for _, path := range longest {
			for _, piece := range pieces {
				all = append(all, path+piece)
			}
		}
	}
	return all
}

func TestAPathThatCountsAsUnambiguousHasOneReading(t *testing.T) {
	for _, path := range pathsOf("/", ".", "a", ";", `\`, "%2F") {
		all, _ := Readings(path)
		for _, query := range []string{"", "?//%"} {
			if got, unambiguous := OfTarget(path + query); got != path || unambiguous && !slices.Equal(all, []string{path}) {
				t.Errorf("%s%s: got %s, %v, but the readings are %q", path, query, got, unambiguous, all)
			}
		}
	}
	for _, target := range []string{"/", "/a/b/", "/.git/a..b.", "/a?//../%;", "*", "."} {
		if _, unambiguous := OfTarget(target); !unambiguous {
			t.Errorf("%s counts as ambiguous", target)
		}
	}
}

func TestDotSegmentsAreResolvedAsInNetURL(t *testing.T) {
	for _, path := range pathsOf("a/", "./", "../", ".") {
		want := new(url.URL).ResolveReference(&url.URL{Path: path}).Path
		if got := WithoutDotSegments(path); got != want || HasDotSegments(path) != (path != want) {
			t.Errorf("%s: got %s, want %s; has dot segments: %v", path, got, want, HasDotSegments(path))
		}
	}
	for _, end := range []string{"%2F", "%5C", `\`, ";", "%3B", "%00", "%0A"} {
		if !HasDotSegments("/a/.." + end + "b") {
			t.Errorf("%s hides a dot segment", end)
		}
	}
}

func TestAPrefixCoversWholeSegments(t *testing.T) {
	for c, want := range map[[2]string]bool{
		{"/a", "/a"}: true, {"/a/b", "/a"}: true, {"/a/b", "/a/"}: true,
		{"/ab", "/a"}: false, {"/a", "/a/"}: false, {"/b", "/a"}: false,
	} {
		if UnderPrefix(c[0], c[1]) != want {
			t.Errorf("%s under %s: want %v", c[0], c[1], want)
		}
	}
}

func TestEachByteIsDecodedAccordingToItsClass(t *testing.T) {
	const unreserved = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._~"
	const visible = unreserved + "!\"$&'()*+,:;<=>@[\\]^`{|}"
	for i := range 256 {
		c, text := byte(i), string([]byte{byte(i)})
		if Unreserved(c) != strings.Contains(unreserved, text) {
			t.Errorf("%q is unreserved: %v", c, Unreserved(c))
		}
		want, size := fmt.Sprintf("%%%02X", c), 1
		if strings.Contains(visible, text) {
			want, size = text, 3
		}
		for _, escape := range []string{fmt.Sprintf("%%%02x", c), fmt.Sprintf("%%%02X", c)} {
			if got := DecodeEscapes(escape, Visible); got != want {
				t.Errorf("%s: got %q, want %q", escape, got, want)
			}
			if first, n := FirstByte(escape); first != want[0] || n != size {
				t.Errorf("%s begins with %q in %d bytes", escape, first, n)
			}
		}
		if strings.Contains("0123456789abcdefABCDEF", text) {
			continue
		}
		for _, stray := range []string{"%4" + text, "%" + text + "4", "%" + text} {
			if got := DecodeEscapes(stray, Visible); got != strings.ReplaceAll(stray, "%", "%25") {
				t.Errorf("%q: got %q", stray, got)
			}
		}
	}
	for path, want := range map[string]byte{"": 0, "a41": 'a'} {
		if got, n := FirstByte(path); got != want || n != min(len(path), 1) {
			t.Errorf("%q begins with %q in %d bytes", path, got, n)
		}
	}
}

func TestTheSchemeGivesTheDefaultPort(t *testing.T) {
	got := [...]uint16{PortOf(h1.Authority{}, "http"), PortOf(h1.Authority{}, "https"), PortOf(h1.Authority{Port: 1}, "https")}
	if got != [...]uint16{80, 443, 1} {
		t.Errorf("got %v", got)
	}
}
