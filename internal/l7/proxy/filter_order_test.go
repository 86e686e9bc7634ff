package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

func TestValidationRejectsTheSameFilterOrdersAsAStart(t *testing.T) {
	t.Parallel()
	handler := nethttp.Handler(http.NotFoundHandler())
	handler.Cacheable = true
	signer := l7.Filter{Blocking: true, Cacheable: true, Upstream: func(*l7.Session, *l7.Request) error { return nil }}
	checks := stock.Check(map[string]stock.Builder{
		"cache":   filter.All["cache"],
		"handler": func(config.Node) (l7.Filter, error) { return handler, nil },
		"signer":  func(config.Node) (l7.Filter, error) { return signer, nil },
	})
	l := startLab(t, labOptions{stock: true, filters: map[string]l7.Filter{"handler": handler, "signer": signer}}, pool("127.0.0.1:9"))
	for _, c := range []struct{ listener, route, want string }{
		{"", "handler, cache", "handler is a handler"},
		{"handler", "cache", "handler is a handler"},
		{"", "signer, cache", "may block"},
		{"signer", "cache", "may block"},
		{"", "handler, handler", "a second handler"},
		{"handler, handler", "", "a second handler"},
		{"", "cache, signer, handler", ""},
		{"signer", "{ handler: {}, when: { path: /a } }, handler", ""},
	} {
		document := []byte(listening("filters: ["+c.listener+"]", routed("filters: ["+c.route+"]", "127.0.0.1:9")))
		_, invalid := config.Parse(document, config.Options{Filters: checks})
		unchecked, err := config.Parse(document, config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		_, rejected := l.proxy.Prepare(2, unchecked, nil)
		for step, err := range map[string]error{"validation": invalid, "the start": rejected} {
			if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("%+v: %s gives %v", c, step, err)
			}
		}
	}
}
