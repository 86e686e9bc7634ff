package filter

import (
	"strings"
	"testing"
)

func TestAccessTakesItsNetworksFromFiles(t *testing.T) {
	for _, c := range []struct {
		settings, before, now string // "-" is a missing file
		want                  int
	}{
		{"allow: { file: list }", "10.0.0.1", "127.0.0.1", 200},
		{"allow: { file: list }", "127.0.0.1", "", 403},
		{"allow: { file: list }", "127.0.0.1", "-", 403},
		{"allow: { file: list }", "127.0.0.1", "<html>", 403},
		{"allow: { file: list }", "10.0.0.1", "typo\n127.0.0.1", 200},
		{"allow: { file: list }, deny: 127.0.0.0/16", "", "127.0.0.0/8\n127.0.0.0/24", 200},
		{"allow: { file: list }, deny: 127.0.0.0/16", "", "127.0.0.0/16", 403},
		{"deny: { file: list }", "127.0.0.1", "10.0.0.1", 200},
		{"deny: { file: list }", "127.0.0.1", "<html>", 403},
		{"deny: { file: list }", "127.0.0.1", "-", 403},
	} {
		for _, otherUse := range []string{"", "trusted: [{ file: list }]\n"} {
			document := otherUse + "routes: [{ filters: [access: { " + c.settings + " }], respond: {} }]"
			if got := statusAfterChange(t, document, c.before, c.now); got != c.want {
				t.Errorf("%s\nwith %q after %q: got %d, want %d", document, c.now, c.before, got, c.want)
			}
		}
	}
}

func TestAHeaderTakesItsValuesFromAFile(t *testing.T) {
	const agent = "Go-http-client/1.1"
	short := strings.NewReplacer("WHOLE", "{ header: { user-agent: { file: list } } }",
		"PART", "{ header: { user-agent: [x, { contains: { file: list } }] } }",
		"GUARD", "access: { deny: 0.0.0.0/0 }", "OPEN", "respond: {}", "CLOSED", "respond: { status: 403 }")
	for _, c := range []struct {
		routes, before, now string
		want                int
	}{
		{"{ match: WHOLE, OPEN }, { CLOSED }", "a", "a\r\n" + agent + " \r\n", 200},
		{"{ match: WHOLE, OPEN }, { CLOSED }", "a", "http-client", 403},
		{"{ match: WHOLE, OPEN }, { CLOSED }", agent, "", 403},
		{"{ match: WHOLE, OPEN }, { CLOSED }", agent, "-", 403},
		{"{ match: WHOLE, OPEN }, { CLOSED }", agent, "<html>\n" + agent, 403},
		{"{ match: PART, OPEN }, { CLOSED }", "a", "\n \nbot\n\n", 403},
		{"{ match: PART, CLOSED }, { OPEN }", "a", "HTTP-Client", 403},
		{"{ match: PART, CLOSED }, { OPEN }", "client", "bot", 200},
		{"{ match: PART, CLOSED }, { OPEN }", "client", "<html>", 403},
		{"{ match: PART, CLOSED }, { OPEN }", "client", "-", 403},
		{"{ filters: [{ GUARD, when: PART }], OPEN }", "client", "<html>", 403},
		{"{ filters: [{ GUARD, unless: PART }], OPEN }", "client", "<html>", 403},
		{"{ filters: [{ GUARD, unless: PART }], OPEN }", "bot", "a\tb\nclient", 200},
	} {
		if got := statusAfterChange(t, "routes: ["+short.Replace(c.routes)+"]", c.before, c.now); got != c.want {
			t.Errorf("%s with %q after %q: got %d, want %d", c.routes, c.now, c.before, got, c.want)
		}
	}
}

// statusAfterChange returns the status of a request after the file "list" has changed. "-" stands for a missing file.
func statusAfterChange(t *testing.T, document, before, now string) int {
	t.Helper()
	disk := map[string][]byte{"list": []byte(now)}
	if now == "-" {
		disk = nil
	}
	files, _ := readFiles(t, document, map[string][]byte{"list": []byte(before)}, disk)
	return statusOf(t, document, files)
}
