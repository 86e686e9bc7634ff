package filter

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"golang.org/x/crypto/bcrypt"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// hashed returns the bcrypt hash of a password, with the lowest cost.
func hashed(t testing.TB, password string) string {
	t.Helper()
	h, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	return string(h)
}

func basic(name, password string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(name+":"+password))
}

func TestBasicAuth(t *testing.T) {
	files := map[string][]byte{"users": []byte("# staff\n\nbob:" + hashed(t, "b:ob") + "\n")}
	users := make(chan string, 1)
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) { users <- strings.Join(r.Header["X-User"], "|") })
	p := proxytest.StartWithFiles(t, All, files, through(
		fmt.Sprintf("basic_auth: { realm: shop, users: { alice: %q }, file: users, header: x-user }", hashed(t, "secret")), backend))
	for range 2 { // first by bcrypt, then from the cache
		for _, c := range []struct{ name, authorization, user string }{
			{"a user of the settings", basic("alice", "secret"), "alice"},
			{"a user of the file, with a colon in the password", basic("bob", "b:ob"), "bob"},
			{"the scheme in any case", strings.Replace(basic("alice", "secret"), "Basic", "bASIC", 1), "alice"},
			{"wrong password", basic("alice", "sesame"), ""},
			{"the password of another user", basic("bob", "secret"), ""},
			{"unknown name", basic("carol", "secret"), ""},
			{"empty", basic("", ""), ""},
			{"no colon", "Basic " + base64.StdEncoding.EncodeToString([]byte("alice")), ""},
			{"not base64", "Basic ***", ""},
			{"too long", basic("alice", strings.Repeat("x", 2000)), ""},
			{"another scheme", "Bearer abc", ""},
			{"no credentials", "", ""},
		} {
			res := get(t, p.URL, "Authorization", c.authorization, "X-User", "root")
			if c.user != "" {
				if got := <-users; res.StatusCode != 200 || got != c.user {
					t.Errorf("%s: got %d, and the backend got the user %q", c.name, res.StatusCode, got)
				}
				continue
			}
			if res.StatusCode != 401 || res.Header.Get("WWW-Authenticate") != `Basic realm="shop", charset="UTF-8"` {
				t.Errorf("%s: got %d, %q", c.name, res.StatusCode, res.Header.Get("WWW-Authenticate"))
			}
		}
	}
	if len(users) > 0 {
		t.Error("a rejected request reached the backend")
	}
}

func TestBasicAuthCachesResults(t *testing.T) {
	g := newAuthenticator("x")
	if err := g.users.listed.add("alice", hashed(t, "secret")); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		password string
		ok       bool
	}{{"secret", true}, {"sesame", false}} {
		for attempt := range 3 {
			s := &l7.Session{Request: &l7.Request{Header: l7.Header{{Name: "Authorization", Value: basic("alice", c.password)}}}}
			if cached := g.needsNoHash(s); cached != (attempt > 0) {
				t.Errorf("%s, attempt %d: cached %v", c.password, attempt, cached)
			}
			if _, err := g.request(s); (err == nil) != c.ok {
				t.Errorf("%s: got %v", c.password, err)
			}
		}
	}
}

func TestTheCacheOfBasicAuthIsBounded(t *testing.T) {
	var v digestSet
	for i := range maxDigests + 100 {
		digest := [32]byte{byte(i), byte(i >> 8), byte(i >> 16)}
		v.add(&digest)
		if !v.has(&digest) {
			t.Fatalf("the newest of %d digests is missing", i+1)
		}
	}
	if len(v.digests) != maxDigests {
		t.Errorf("the set has %d digests", len(v.digests))
	}
}

func TestBasicAuthRejectsWrongSettings(t *testing.T) {
	hash := hashed(t, "x")
	refuses(t, basicAuth, []refusal{
		{`{ realm: x }`, `needs users, file or both`},
		{`{ users: { alice: secret } }`, `user "alice": the hash is not bcrypt`},
		{fmt.Sprintf(`{ users: { "a:b": %q } }`, hash), `has a colon or a control character`},
		{fmt.Sprintf(`{ users: { a: %q }, realm: 'a"b' }`, hash), `has a quote`},
		{fmt.Sprintf(`{ users: { a: %q }, header: "x y" }`, hash), `not a field name`},
		{`{ users: { alice: "$2y$20$1234567890123456789012uvwxyzuvwxyzuvwxyzuvwxyzuvwxyzuv" } }`, `has cost 20; the maximum is 14`},
	})
	for _, c := range []struct{ content, want string }{
		{"alice", "users is not valid: line 1: not name:hash"},
		{"# x\nalice:secret", `line 2: the hash is not bcrypt`},
		{"a:" + hash + "\na:" + hash, `line 2: the name is listed twice`},
	} {
		n := node(t, "{ file: users }")
		if _, err := basicAuth(n); err != nil {
			t.Errorf("the check needs the file: %v", err)
		}
		if err := fileError(t, "basic_auth: { file: users }", c.content); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q: got %v, want %q", c.content, err, c.want)
		}
	}
	if _, err := basicAuth(node(t, "{ file: users }").WithFiles(nil, nil)); err == nil {
		t.Error("the filter was built without its file")
	}
}

func BenchmarkBasicAuthCached(b *testing.B) {
	f := built(b, basicAuth, fmt.Sprintf(`{ users: { alice: %q } }`, hashed(b, "secret")))
	s := &l7.Session{Request: &l7.Request{Header: l7.Header{{Name: "Authorization", Value: basic("alice", "secret")}}}}
	f.Inline(s)
	f.Request(s)
	b.ReportAllocs()
	for b.Loop() {
		if !f.Inline(s) {
			b.Fatal("the result is not cached")
		}
		f.Request(s)
	}
}
