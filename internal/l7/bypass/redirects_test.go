package bypass

import (
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

func TestRedirectsThatLeadNowhereAreFatal(t *testing.T) {
	for routes, want := range map[string]string{
		"match: { path: /a }, redirect: { path: /b }; match: { path: /b }, redirect: { path: /a }; OPEN":                             "http://any.example/a never end",
		"match: { host: a.example }, redirect: { host: b.example }; redirect: { host: a.example }; match: { host: b.example }, OPEN": "never end",
		"redirect: { scheme: https }; redirect: { scheme: http }":                                                                    "never end",
		`match: { path: /app }, redirect: { path: "/app{path}" }; OPEN`:                                                              "never end",
		"match: { path: /a }, respond: { status: 302, headers: { Location: /a } }; OPEN":                                             "never end",
		"match: { host: a.example }, redirect: { scheme: https }; match: { host: b.example }, OPEN":                                  "https://a.example/ to itself",
		"match: { path: /a }, redirect: { path: /a/ }; match: { path: /b }, OPEN":                                                    "/a/ to itself",

		"redirect: { scheme: https }; match: { host: a.example, path: /api }, OPEN":                                  "",
		"match: { path: /a }, redirect: { path: /a/ }; OPEN":                                                         "",
		`redirect: { host: elsewhere.example, path: "/old{path}" }`:                                                  "",
		`redirect: { host: "www.{host}" }`:                                                                           "",
		"match: { method: POST }, respond: { status: 303, headers: { location: / } }; OPEN":                          "",
		"match: { cookie: { a: false } }, respond: { status: 302, headers: { location: /, set-cookie: a=b } }; OPEN": "",
	} {
		text := "routes:\n- { " + strings.ReplaceAll(routes, "; ", " }\n- { ") + ` }
listeners: { web: { bind: ":80" }, tls: { bind: ":443", protocol: https, tls: { certificates: { cert: a } } } }
pools: { app: { backends: "10.0.0.1:80" } }`
		c, err := config.Parse([]byte(abbreviations.Replace(text)), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		notes, err := Find(c, nil, nil)
		notes = slices.DeleteFunc(notes, func(n *config.Error) bool { return !n.Fatal })
		if err != nil || (want == "") != (len(notes) == 0) || !strings.Contains(notes.Error(), want) {
			t.Errorf("%s: got %v and the error %v, want %q", routes, notes, err, want)
		}
	}
}
