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

func TestOnlyTheSameURLCountsAsARedirectToHTTPS(t *testing.T) {
	for url, want := range map[string]bool{
		"https://Shop.example/cart?a": true, "https://shop.example:8443/cart?a": true,
		"http://shop.example/cart?a": false, "https://other.example/cart?a": false, "https://shop.example/login": false,
		"https://shop.example/en/cart?a": false, "https://shop.example:443/login?next=/cart?a": false, "/cart?a": false,
	} {
		if got := isSecureURLOf(url, "shop.example", "/cart?a"); got != want {
			t.Errorf("%q: got %v", url, got)
		}
	}
}
