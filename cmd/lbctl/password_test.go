package main

import (
	"bytes"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/crypto/bcrypt"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestPasswordHashesALineOfStdin(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for _, c := range []struct {
		name, in string
		args     []string
		password string // "": it is refused
		want     string
	}{
		{"a line", "secret\n", nil, "secret", ""},
		{"no line end", "secret", nil, "secret", ""},
		{"a line end of Windows", "secret\r\n", nil, "secret", ""},
		{"spaces are part of it", " a b \n", []string{"--cost", "11"}, " a b ", ""},
		{"72 bytes", strings.Repeat("a", 72), nil, strings.Repeat("a", 72), ""},
		{"73 bytes", strings.Repeat("a", 73), nil, "", "the password has 73 bytes; bcrypt supports at most 72"},
		{"nothing", "", nil, "", "the password is empty"},
		{"two lines", "a\nb\n", nil, "", "a second line"},
		{"too cheap", "secret\n", []string{"--cost", "9"}, "", "between 10 and 14"},
		{"too dear", "secret\n", []string{"--cost", "15"}, "", "between 10 and 14"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var out, errs bytes.Buffer
			code := run(t.Context(), append([]string{"password"}, c.args...), strings.NewReader(c.in), &out, &errs)
			if c.password == "" {
				if code == 0 || !strings.Contains(errs.String(), c.want) || out.Len() > 0 {
					t.Errorf("exit %d, %q and %q; want an error with %q", code, out.String(), errs.String(), c.want)
				}
				return
			}
			hash := strings.TrimSuffix(out.String(), "\n")
			if err := bcrypt.CompareHashAndPassword([]byte(hash), []byte(c.password)); code != 0 || err != nil {
				t.Errorf("exit %d, %q: %v; %s", code, hash, err, errs.String())
			}
			if cost, _ := bcrypt.Cost([]byte(hash)); len(c.args) > 0 && cost != 11 {
				t.Errorf("the cost is %d, want 11", cost)
			}
		})
	}
}

func TestPasswordIsNotShownOnATerminal(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ name, again, want string }{
		{"the same twice", "geheim", "$2a$10$"},
		{"two passwords", "gehein", "the passwords differ"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := onTerminal(t, 100, 10, exec.Command("lbctl", "password")) // TestMain puts it into PATH
			w.until("the first prompt", func(s string) bool { return strings.Contains(s, "Password:") })
			w.press("geheim\n")
			w.until("the second prompt", func(s string) bool { return strings.Contains(s, "Repeat the password:") })
			w.press(c.again + "\n")
			w.until("the result", func(s string) bool { return strings.Contains(s, c.want) })
			if s := w.text(); strings.Contains(s, "gehei") {
				t.Errorf("the password shows:\n%s", s)
			}
		})
	}
}
