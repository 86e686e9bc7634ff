package config

import (
	"strings"
	"testing"
)

func TestTextsThatWouldMeanSomethingElseAreReported(t *testing.T) {
	route := func(keys string) string { return "routes: [{ " + keys + " }]" }
	pool := func(keys string) string {
		return `listeners: { db: { bind: ":25", protocol: tcp, pool: a } }` + "\npools: { a: { backends: [10.0.1.1:25], " + keys + " } }"
	}
	for document, want := range map[string]string{
		route(`match: { path: "~^/a//+" }, respond: {}`):                          "double slashes",
		route(`match: { header: { user-agent: "!~bot" } }, respond: {}`):          "is not a negation",
		route(`match: { header: { origin: "https://{host}" } }, respond: {}`):     "placeholders are not expanded",
		route(`respond: { status: 301, headers: { location: "https://$host" } }`): "variable from another proxy",
		pool(`check: { http: /, body: "~green|yellow" }`):                         "not for a pattern",
		pool(`check: { tcp: true, steps: [receive: "^220"] }`):                    "not for a pattern",
		pool(`check: { tcp: true, send: 'PING\r\n', receive: PONG }`):             "two characters",
		pool(`check: { http: /, host: "{host}" }`):                                "not expanded in a check",
		pool(`sticky: edge`): "do not apply",
		pool(`balance: maglev, hash: { key: "{tls.server_name}" }`):          "do not apply",
		pool(`balance: maglev, hash: { key: "{client}" }`):                   "",
		pool(`check: { tcp: true, send: "PING\r\n", receive: "+PONG\r\n" }`): "",
	} {
		var notes Errors
		var got string
		if _, err := Parse([]byte(document), Options{Host: testHost, Notes: &notes}); err != nil {
			got = err.Error()
		} else if len(notes) > 0 {
			got = notes.Error()
		}
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", document, got, want)
		}
	}
}
