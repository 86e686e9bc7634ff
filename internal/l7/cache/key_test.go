package cache

import (
	"testing"

	"github.com/cirque-lb/lb/l7"
)

func TestCookiesThatBackendsReadDifferentlyHaveKeysOfTheirOwn(t *testing.T) {
	key := func(cookies string) string {
		return string(appendCookie(nil, []l7.Field{{Name: "Cookie", Value: cookies}}, "lang"))
	}
	for cookies, shares := range map[string]bool{
		`a=1; lang=de`:            true,
		`lang=de;b="x, y"`:        true,
		`slang=fr; lang=de`:       true,
		`lang =de`:                false,
		`LANG=fr; lang=de`:        false,
		`l%61ng=fr; lang=de`:      false,
		`lang=de; lang[]=fr`:      false,
		`a=1, lang=fr; lang=de`:   false,
		`a=1 lang=fr; lang=de`:    false,
		`a="; lang=de; b="`:       false,
		`a="\"; lang=de; b=\"" c`: false,
	} {
		if got := key(cookies) == key("lang=de"); got != shares {
			t.Errorf("%s has the key of lang=de: %v, want %v", cookies, got, shares)
		}
	}
}
