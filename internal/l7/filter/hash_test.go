package filter

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

func TestAHashRegexSelectsThePartOfTheValueThatCounts(t *testing.T) {
	var backends []string
	for i := range 4 {
		backends = append(backends, `"`+origin(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, i) })+`"`)
	}
	p := proxytest.Start(t, All, `
routes: [pool: app]
pools:
  app:
    balance: maglev
    hash: { key: "{header.authorization|query.token}", regex: "syt_(.*?)_" }
    backends: [`+strings.Join(backends, ",")+`]`)
	users, others := map[string]bool{}, map[string]bool{}
	for user := range 40 {
		phone, _ := sendWithoutRedirects(t, p, "/", "Authorization", fmt.Sprint("Bearer syt_", user, "_phone"))
		laptop, _ := sendWithoutRedirects(t, p, fmt.Sprint("/?token=syt_", user, "_laptop"))
		first, _ := sendWithoutRedirects(t, p, fmt.Sprint("/?token=syt__", user))
		second, _ := sendWithoutRedirects(t, p, fmt.Sprint("/?token=syt__", user))
		users[phone], others[first] = true, true
		if phone != laptop || first != second {
			t.Errorf("user %d is on %s and %s, and a token without a user on %s and %s", user, phone, laptop, first, second)
		}
	}
	if len(users) < 2 || len(others) < 2 {
		t.Errorf("users are on %v, and tokens without a user on %v", users, others)
	}
}
