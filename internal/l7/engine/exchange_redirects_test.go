package engine

import "testing"

func TestASiteCanMoveOnlyToAPublicName(t *testing.T) {
	for url, want := range map[string]string{
		"https://Store.example/a//b": "store.example", "//store.example:443?a": "store.example", "http://store.example.": "store.example",
		"": "", "/a//store.example": "", "http://localhost/": "", "http://app/": "", "http://10.0.0.1/": "", "http://[fd00::1]/": "",
		"http://app.default.svc.cluster.local/": "", "https://store.example:8443/": "",
	} {
		if got := publicHostOf(url); got != want {
			t.Errorf("%q leads to %q, want %q", url, got, want)
		}
	}
}
