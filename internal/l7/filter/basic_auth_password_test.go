package filter

import (
	"errors"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/textfile"
	"github.com/cirque-lb/lb/l7"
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

func TestTheCostOfAHashMayReachItsLimit(t *testing.T) {
	for _, text := range []string{"$2y$14$" + strings.Repeat("a", 53), "$6$rounds=1000000$salt$" + strings.Repeat("a", 86)} {
		if _, err := parsePasswordHash(text); err != nil {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// loggedHash matches passwords that begin with "right", and logs its name at each check.
type loggedHash struct {
	name string
	log  *string
}

func (h loggedHash) MatchesPassword(password string) bool {
	*h.log += h.name
	return strings.HasPrefix(password, "right")
}

// The time of a rejection must not reveal whether a user exists.
func TestEachNewWrongPasswordCostsTheSlowestHashOnce(t *testing.T) {
	var log string
	a := newAuthenticator("x")
	a.users.listed.slowest = passwordHash{loggedHash{"S", &log}, 2}
	a.users.listed.hashes["slow"], a.users.listed.hashes["fast"] = a.users.listed.slowest, passwordHash{loggedHash{"F", &log}, 1}
	longest := "right" + strings.Repeat("x", maxCredentials/4*3-len("fast:right"))
	for _, c := range []struct {
		authorization, hashes string
		allowed               bool
	}{
		{basic("fast", "right"), "F", true}, {basic("fast", "wrong"), "FS", false},
		{basic("slow", "wrong"), "S", false}, {basic("nobody", "right"), "S", false},
		{basic("fast", longest), "F", true}, {basic("fast", longest+"x"), "", false},
		{strings.Replace(basic("fast", "right"), "Basic", "Other", 1), "", false}, {"", "", false},
	} {
		for _, want := range []string{c.hashes, ""} { // the second result is cached
			log = ""
			s := &l7.Session{Request: &l7.Request{Header: l7.Header{{Name: "Authorization", Value: c.authorization}}}}
			inline := a.needsNoHash(s)
			if _, err := a.request(s); (err == nil) != c.allowed || log != want || inline != (want == "") {
				t.Errorf("%.40s: got %v after the hashes %q, want %q; on the loop: %v", c.authorization, err, log, want, inline)
			}
			if c.allowed && (a.verify(s, a.credentials.Of(s)) != nil || log != want) {
				t.Errorf("%.40s: a request that waited for its turn does not use the result", c.authorization)
			}
		}
	}
}

func TestAUserNameMustFitIntoCredentialsAndAHeader(t *testing.T) {
	for name, valid := range map[string]bool{"a b~": true, "": false, "a:": false, "a\x1f": false, "a\x7f": false} {
		a := newAuthenticator("x")
		if err := a.users.listed.add(name, "{SHA}i69eePmkar6dL/jZzqrSAvOgn7E="); (err == nil) != valid {
			t.Errorf("%q: got %v", name, err)
		}
		if valid && a.users.listed.slowest.EncodedPasswd == nil {
			t.Error("there is no hash to check for unknown users")
		}
	}
}

func TestAUserInBothTheSettingsAndTheFileIsLockedOnlyInThatFilter(t *testing.T) {
	const hash = "{SHA}i69eePmkar6dL/jZzqrSAvOgn7E="
	file, err := parseUsers([]byte("bob:" + hash + "\nalice:" + hash))
	both, other := users{newUserTable(), file}, users{newUserTable(), file}
	if err != nil || both.listed.add("alice", hash) != nil {
		t.Fatal(err)
	}
	_, inBoth := both.hashOf("alice")
	_, inOther := other.hashOf("alice")
	if err := both.checkOverlap(); inBoth || !inOther || err == nil || err.Error() != "line 2: the name is listed twice" {
		t.Errorf("alice exists: %v and %v; error: %v", inBoth, inOther, err)
	}
}

func TestErrorsInFilesOfUsersAndKeysNameANULByte(t *testing.T) {
	if _, err := parseUsers([]byte("a\x00:\x00$\x00")); !errors.Is(err, textfile.ErrNUL) {
		t.Errorf("users: got %v", err)
	}
	if _, err := parseKeySet([]byte("{\x00}\x00")); !errors.Is(err, textfile.ErrNUL) {
		t.Errorf("keys: got %v", err)
	}
}
