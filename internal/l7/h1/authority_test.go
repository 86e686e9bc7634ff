package h1

import (
	"strings"
	"testing"
)

func TestAuthoritiesAreCanonical(t *testing.T) {
	long := strings.Repeat(strings.Repeat("a", 63)+".", 3) + "example"
	for spelling, want := range map[string]Authority{
		"shop.example":          {"shop.example", 0},
		"Shop.EXAMPLE":          {"shop.example", 0},
		"shop.example.":         {"shop.example", 0},
		"shop.example.:8080":    {"shop.example", 8080},
		"shop.example:":         {"shop.example", 0},
		"shop.example:0443":     {"shop.example", 443},
		"my_shop":               {"my_shop", 0},
		"xn--bcher-kva.example": {"xn--bcher-kva.example", 0},
		"a--b.r1---sn.example":  {"a--b.r1---sn.example", 0},
		long + ":65535":         {long, 65535},
		"192.0.2.1:80":          {"192.0.2.1", 80},
		"[2001:db8::1]":         {"[2001:db8::1]", 0},
		"[2001:DB8:0:0::1]:80":  {"[2001:db8::1]", 80},
	} {
		if got, ok := ParseAuthority(spelling); got != want || !ok {
			t.Errorf("%q: got %v, %v, want %v", spelling, got, ok, want)
		}
	}
}

func TestInvalidAuthoritiesAreRejected(t *testing.T) {
	for _, s := range []string{
		"", ":", ":80", ".", "a..b", ".a", "a..", "a:x", "a:80x", "a:-1", "a:+1", "a:0", "a:65536", "a:99999999999999999999",
		"a:80:80", "a:80:", "a::80", "u@a", "a b", "a\tb", "a,b", "a/b", "a\\b", "a?b", "a#b", "a%2eb", "%61", "caf\xc3\xa9", "a\x00",
		"2001:db8::1", "[", "[]", "[::1", "[::1]x", "[::1]80", "[::1]:x", "[::1]:80:80", "[1.2.3.4]",
		"[::1%25eth0]", "[::1%eth0]", "[v1.a]", "[a]", "a[::1]",
	} {
		if got, ok := ParseAuthority(s); ok {
			t.Errorf("%q is %v, want an error", s, got)
		}
	}
}

func TestRequestsHaveACanonicalAuthority(t *testing.T) {
	for _, head := range []string{
		"GET / HTTP/1.1\r\nHost: A.example.:80\r\n\r\n",
		"GET http://A.example.:80/ HTTP/1.1\r\nHost: a.example.:80\r\n\r\n",
		"GET http://a.EXAMPLE:80 HTTP/1.0\r\n\r\n",
	} {
		for split := range head { // the buffer moves between the calls
			var r Request
			r.Parse([]byte(head[:split]), &Limits{})
			n, err := r.Parse([]byte(head), &Limits{})
			if got := r.Authority(); n == 0 || err != nil || got != (Authority{"a.example", 80}) {
				t.Fatalf("%q, first %d bytes: got %v, %v", head, split, got, err)
			}
		}
	}
}

func TestParseAuthorityDoesNotAllocate(t *testing.T) {
	for _, s := range []string{"shop.example:8080", "[2001:db8::1]:80"} {
		if n := testing.AllocsPerRun(100, func() { ParseAuthority(s) }); n > 0 {
			t.Errorf("%s: %v allocations", s, n)
		}
	}
}
