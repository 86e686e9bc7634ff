package config

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestEachAddressOfAListenerIsOneWithTheSameRoutes(t *testing.T) {
	c, err := Parse([]byte(`
listeners:
  web: { bind: [":80", ":8080", "10.0.0.2:80", "[fd00::2]:80"], connections: 5 }
  other: { bind: ":81" }
routes:
  - { match: { listener: [web, other] }, respond: {} }
  - { match: { listener: other }, respond: {} }
  - { respond: {} }
`), Options{Host: testHost})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, l := range c.Listeners {
		got = append(got, fmt.Sprint(l.Name, " ", l.Bind, " ", l.Binds, " ", l.Connections))
	}
	want := []string{"web [::]:80 [[::]:80] 5", "web:8080 [::]:8080 [[::]:8080] 5", "web:10.0.0.2:80 10.0.0.2:80 [10.0.0.2:80] 5",
		"web:[fd00::2]:80 [fd00::2]:80 [[fd00::2]:80] 5", "other [::]:81 [[::]:81] 0"}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("listeners (-want +got):\n%s", d)
	}
	matches := [][]string{{"web", "other", "web:8080", "web:10.0.0.2:80", "web:[fd00::2]:80"}, {"other"}, nil}
	for i, r := range c.Routes {
		if d := cmp.Diff(matches[i], r.Match.Listener); d != "" {
			t.Errorf("listeners of route %d (-want +got):\n%s", i, d)
		}
	}
}
