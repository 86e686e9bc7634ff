package urlpath

import (
	"strings"
	"testing"
)

func TestNormalPaths(t *testing.T) {
	for in, want := range map[string]string{
		"/":                     "/",
		"/plain/path?q=%2e":     "/plain/path?q=%2e",
		"/a/../x/%2e%2e/y":      "/y",
		"//x%2Fy;a=b":           "/x%2Fy;a=b",
		"/x%2fy%3a":             "/x%2Fy%3A",
		"/%7Euser/%41%62%2D%5f": "/~user/Ab-_",
		"/a/b/..":               "/a/",
		"/a/b/.":                "/a/b/",
		"/a/./b//c/":            "/a/b/c/",
		"/../../etc/passwd":     "/etc/passwd",
		"/%2E%2e/%2e/":          "/",
		"/a/%252e%252e/b":       "/a/%252e%252e/b", // decoded once only
		"/%%370dmin":            "/%2570dmin",      // not /%70dmin, which a backend decodes to /pdmin
		"/100%/%zz%2":           "/100%25/%25zz%252",
		"/.well-known/x":        "/.well-known/x",
		"/...":                  "/...",
		"/a?x=/../y//z":         "/a?x=/../y//z",
		"*":                     "*",
		"/caf%c3%a9":            "/caf%C3%A9",
	} {
		got := Normal(in)
		if got != want {
			t.Errorf("%q: got %q, want %q", in, got, want)
		}
		if again := Normal(got); again != got {
			t.Errorf("%q is plain, but becomes %q", got, again)
		}
	}
}

func TestCanonicalPaths(t *testing.T) {
	for target, want := range map[string]string{
		"/plain?a=/../b":       "/plain",
		"*":                    "*",
		"/%61dmin/%40me":       "/admin/@me",
		"/a%2fb%5Cc%3bd":       `/a%2Fb\c;d`,
		"/%3F%23%25%20%c3%a9":  "/%3F%23%25%20%C3%A9",
		"/%2541":               "/%2541", // decoded once only
		"//a/./b/%2E%2e/c//":   "/a/c/",
		"/.well-known/x":       "/.well-known/x",
		"/..x/.%61/a..b/..%20": "/..x/.a/a..b/..%20",
	} {
		if got := Canonical(target); got != want {
			t.Errorf("%q: got %q, want %q", target, got, want)
		}
	}
}

func FuzzNormal(f *testing.F) {
	f.Add("/a/../%2e%2E/b//c%2f?d")
	f.Add("/%%370")
	f.Fuzz(func(t *testing.T, in string) {
		got := Normal(in)
		path, _, _ := strings.Cut(got, "?")
		if strings.HasPrefix(in, "/") &&
			(strings.Contains(path+"/", "/../") || strings.Contains(path+"/", "/./") || strings.Contains(path, "//")) ||
			Normal(got) != got {
			t.Errorf("%q becomes %q", in, got)
		}
	})
}
