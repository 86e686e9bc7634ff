package filter

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

func TestHabitsOfOtherProxiesGetTheirFix(t *testing.T) {
	files := config.FileOptions{
		Filters: Check(), Read: func(string) ([]byte, error) { return []byte("HTTP/1.0 503 Sorry\r\n\r\n<p>"), nil },
	}
	check := func(text []byte) error {
		text, err := config.Expand("lbd.yaml", text, func(string) (string, bool) { return "", false })
		if err != nil {
			return err
		}
		c, err := config.Parse(text, config.Options{Filters: Check()})
		if err == nil {
			_, err = c.ReadFiles(files)
		}
		return err
	}
	for _, c := range []struct{ route, want string }{
		{`filters: [rewrite: { regex: "^/(.*)", to: /$1_small }]`, "write $${1}_small"},
		{`filters: [rewrite: { regex: "^/(.*)", to: "/${1}_small" }]`, "write $${1} for a group"},
		{`filters: [rewrite: { regex: "^/(.*)", to: "/$${1}_small" }]`, "<nil>"},
		{`filters: [error_page: { file: 503.http }]`, "remove its lines up to the first empty one"},
		{`filters: [error_page: { file: 503.html }]`, "remove its lines up to the first empty one"},
		{`match: { path: "^~ /x" }`, "write ~^/x, and put this route before those with patterns"},
		{`match: { path: "~^/(café|x)" }`, "write %C3%A9"},
		{`match: { path: "~^/(é|x)" }`, "write %C3%A9"},
		{`match: { path: "~^/(a b|x)" }`, "write %20"},
		{`match: { path: "~^/(caf%C3%A9|[^ ]+)" }`, "<nil>"},
		{`match: { header: { a: "~^(?!b)" } }`, "lookaround is not supported"},
		{`filters: [headers: { response: { replace: { a: { regex: "^(?!b)", to: c } } } }]`, "lookaround is not supported"},
		{`filters: [rate_limit: { per_minute: 10 }]`, "write rate: 10/m"},
		{`filters: [rate_limit: 10r/m]`, "write rate_limit: { rate: 10/m }"},
		{`filters: [rate_limit: { rate: 10 }]`, "write 10/s, 10/m or 10/h"},
		{`filters: [rate_limit: { per_second: 10r/m }]`, "write rate: 10/m"},
		{`timeout: 0s`, "no unlimited timeouts"},
		{`timeout: { request: 0s }`, "no unlimited timeouts"},
	} {
		if err := check([]byte("routes: [{ " + c.route + ", respond: {} }]")); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", c.route, err, c.want)
		}
	}
}
