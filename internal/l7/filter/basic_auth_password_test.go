package filter

import (
	"strings"
	"testing"
)

// openssl passwd wrote the hashes of crypt.
func TestHashesOfOtherToolsMatchTheirPasswordOnly(t *testing.T) {
	for _, text := range []string{
		"$apr1$F9Tcy..H$WcG09G3qMCWPbaZexdg5V/",
		"$1$ArR8mxQZ$/q5HTPA4MKLIy7StNTjim1",
		"$5$ZZVyP7x8VwedckSv$001KUckLK75EorDEt5OmCtO9CSoHkSJLoLWud07me62",
		"$6$8E6PPApfeGp0l17O$7284lSIFZZ9NsMdmmDoK0c27J0P1klIpjAjDOLArJ1o79MStkL9uXYUWINBOyxsautD9FiKa3EN/ocz/3PGvp/",
		"$6$rounds=2000$abcdefgh$4Gv5kc4.qg9Dh9xKz3wqLEY5apU1.RgbJGn9jmODGueGRuyc3WUl9rXxJ1HUi04SynfA.uGC8WonBrS6Iz.7a/",
		"{SHA}i69eePmkar6dL/jZzqrSAvOgn7E=",
		"{SSHA}yoEoJLVjKy406sp0BIUH6SeSIchzYWx0",
	} {
		h, err := parsePasswordHash(text)
		if err != nil || !h.MatchesPassword("sésame") || h.MatchesPassword("sesame") || h.MatchesPassword("") || h.MatchesPassword(text) {
			t.Errorf("%s: error %v, or the wrong password matches", text, err)
		}
		if _, err := parsePasswordHash(text[:len(text)-3]); err == nil {
			t.Errorf("%s is accepted without its end", text)
		}
	}
}

func TestPlainTextAndSlowHashesAreRejected(t *testing.T) {
	for _, text := range []string{"", "s3cr3t", "{PLAIN}s3cr3t", "$6$rounds=2000000$s3cr3t$" + strings.Repeat("a", 86)} {
		if _, err := parsePasswordHash(text); err == nil || strings.Contains(err.Error(), "s3cr3t") {
			t.Errorf("%q: got %v, want an error without the text", text, err)
		}
	}
}
