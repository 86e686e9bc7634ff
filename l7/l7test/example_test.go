package l7test_test

import (
	"net/http"
	"testing"

	"github.com/cirque-lb/lb/l7/l7test"
)

// A test starts a proxy with its filters, and sends requests to it.
func ExampleStart() {
	_ = func(t *testing.T) { // func TestDeniedClientsGet403
		p := l7test.Start(t, nil,
			`routes: [ { filters: [ access: { deny: [127.0.0.0/8] } ], respond: { body: ok } } ]`)
		res, err := http.Get(p.URL)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if res.StatusCode != http.StatusForbidden {
			t.Errorf("got status %d", res.StatusCode)
		}
	}
}
