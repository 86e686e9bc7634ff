package proxy

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

func TestLogsHaveNoSecretsOfQueries(t *testing.T) {
	t.Parallel()
	const masked = "/a?q=1&private_token=REDACTED"
	for settings, want := range map[string][]string{
		"format: combined": {`"GET ` + masked + ` HTTP/1.1"`, `"https://a/?code=REDACTED"`},
		`fields: { a: "{uri}", b: "{query}", c: "{query.private_token}", d: "{header.referer}", e: "{query.q}" }`: {`"path":"` + masked,
			`{"a":"` + masked + `","b":"q=1&private_token=REDACTED","c":"REDACTED","d":"https://a/?code=REDACTED","e":"1"}`},
		"redact: []": {"private_token=hunter2"},
	} {
		file, err := os.Create(filepath.Join(t.TempDir(), "access.log"))
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		backend := startOrigin(t, func(c *peer) {
			if head := c.line(); !strings.Contains(head, "hunter2") {
				t.Errorf("the backend got %s", head)
			}
			c.head()
			c.send(ok)
		})
		l := startLab(t, labOptions{access: file}, "log: { "+settings+" }\n"+pool(backend.addr))
		const head = "GET /a?q=1&private_token=hunter2 HTTP/1.1\r\nHost: a\r\nReferer: https://a/?code=hunter2\r\n"
		l.dial().send(head+"\r\n").response().want(t, "200", "ok")
		l.dial().send(head + "no colon\r\n\r\n").response()
		var lines string
		poll.Until(2*patience, time.Millisecond, func() bool {
			text, _ := os.ReadFile(file.Name())
			lines = string(text)
			return strings.Count(lines, "\n") == 2
		})
		for _, part := range want {
			if !strings.Contains(lines, part) {
				t.Errorf("%s: the log lacks %s:\n%s", settings, part, lines)
			}
		}
		all := lines + string(l.proxy.FailedRequests()[0].Head)
		if strings.Contains(all, "hunter2") != (settings == "redact: []") {
			t.Errorf("%s: got\n%s", settings, all)
		}
	}
}
