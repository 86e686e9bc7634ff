package telemetry

import (
	"os"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/l7"
)

func TestATokensCookieIsMasked(t *testing.T) {
	sent := l7.Header{{Name: "Cookie", Value: "a=1; id=x; id=y"}}
	got := NewRedactor(nil, "id").header(sent)
	if want := "a=1; id=" + mask + "; id=" + mask; got.Get("cookie") != want || sent.Get("cookie") != "a=1; id=x; id=y" {
		t.Errorf("got %q from %q, want %q", got, sent, want)
	}
}

func TestTextMasksTheValuesOfSecretParameters(t *testing.T) {
	for text, want := range map[string]string{ // X stands for the mask
		"/token=1":                              "/token=1",
		"/a?":                                   "/a?",
		"/a?q=token&page=2&zip_code=1&token=":   "/a?q=token&page=2&zip_code=1&token=",
		"/a?private_token=1&b=2&apiKey=3":       "/a?private_token=X&b=2&apiKey=X",
		"/a?X-Amz-Signature=1&code=2&code=3":    "/a?X-Amz-Signature=X&code=X&code=X",
		"/a?%74oken=1;2=3?4#5&b=%zz%":           "/a?%74oken=X&b=%zz%",
		"/a?b=1;sig=2":                          "/a?b=1;sig=X",
		"/a?b=c=key=1":                          "/a?b=c=key=1",
		"/a?user%5Bpass%5D=1&sig[]=2&pin=3":     "/a?user%5Bpass%5D=X&sig[]=X&pin=X",
		"/a?next=%2Fb%3Fc%3D1%26sig%3D2&d=3":    "/a?next=%2Fb%3Fc%3D1%26sig%3DX&d=3",
		"/a?b=%0A&sig=1":                        "/a?b=%0A&sig=X",
		"GET /?a b&sig=1 HTTP/1.1\r\nA: &sig=2": "GET /?a b&sig=X HTTP/1.1\r\nA: &sig=2",
		"/?a\nReferer: /?sig=1\r\n":             "/?a\nReferer: /?sig=X\r\n",
	} {
		memory := []byte("earlier")
		want = strings.NewReplacer("=X", "="+mask, "%3DX", "%3D"+mask).Replace(want)
		if got := NewRedactor([]string{"default", "pin"}).Text(&memory, text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestTextMasksSessionsInPathsAndPasswordsInURLs(t *testing.T) {
	for text, want := range map[string]string{ // # stands for the mask
		"/cart;jsessionid=1/a;b=2?PHPSESSID=3&sid=4&side=5":            "/cart;jsessionid=#/a;b=2?PHPSESSID=#&sid=#&side=5",
		"/(S(abc)F(def))/a.aspx":                                       "/(#)/a.aspx",
		"https://al:p@ss@a.example:8443/@bob":                          "https://al:#@a.example:8443/@bob",
		"/a?url=ftp%3A%2F%2Fal%3Apw%40b.example":                       "/a?url=ftp%3A%2F%2Fal%3A#%40b.example",
		"https://al:p%2Fs@a.example":                                   "https://al:#@a.example",
		"/?a=https%3A%2F%2Fal%3Ap%252F%40s%40a.example%2F%40b":         "/?a=https%3A%2F%2Fal%3A#%40a.example%2F%40b",
		"/?a=http%3A%2F%2Fa%3A80%2Fal%40b":                             "/?a=http%3A%2F%2Fa%3A80%2Fal%40b",
		"/?a=http%3A%2F%2Fa%3A80&b=al%40b":                             "/?a=http%3A%2F%2Fa%3A80&b=al%40b",
		"/?a=http%3a%2f%2fa%2fb%3ac%40d":                               "/?a=http%3a%2f%2fa%2fb%3ac%40d",
		"/?a=http://a:80&b=al@b":                                       "/?a=http://a:80&b=al@b",
		"/?passphrase=1&passcode=1&auth_code=1&reset_code=1&oobCode=1": "/?passphrase=#&passcode=#&auth_code=#&reset_code=#&oobCode=#",
		"https://a.example:8443/@bob/(1)":                              "https://a.example:8443/@bob/(1)",
		"text/html;q=0.9; key=1":                                       "text/html;q=0.9; key=1",
	} {
		memory := []byte("earlier")
		if got := NewRedactor([]string{"default"}).Text(&memory, text); got != strings.ReplaceAll(want, "#", mask) {
			t.Errorf("%q: got %q", text, got)
		}
	}
}

func TestAListWithoutTheWordDefaultHasOnlyItsOwnNames(t *testing.T) {
	if got := NewRedactor([]string{"pin"}).Text(new([]byte), "/?token=1&pin=2"); got != "/?token=1&pin="+mask {
		t.Errorf("got %s", got)
	}
}

func TestTextAllocatesNothing(t *testing.T) {
	names, memory := NewRedactor([]string{"default"}), make([]byte, 0, 1024)
	text := "/a?q=1&%74oken=2&" + strings.Repeat("x", 300) + "=3"
	if n := testing.AllocsPerRun(100, func() { memory = memory[:0]; names.Text(&memory, text) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestTheReferenceListsTheDefaults(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/log.md")
	want := "`" + strings.Join(defaultSecrets, "`, `") + "`"
	if err != nil || !strings.Contains(strings.ReplaceAll(string(page), "\n", " "), want) {
		t.Errorf("the page lacks %s: %v", want, err)
	}
}

func BenchmarkText(b *testing.B) {
	names, memory := NewRedactor([]string{"default"}), []byte(nil)
	for name, text := range map[string]string{"plain": "/some/path", "query": "/search?q=shoes&page=2&access_token=abcdef"} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				memory = memory[:0]
				names.Text(&memory, text)
			}
		})
	}
}
