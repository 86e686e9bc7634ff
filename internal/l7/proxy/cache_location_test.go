package proxy

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/l7"
)

// movesToInner gives the backend the host inner.example, and /new/ in place of /old/.
var movesToInner = l7.Filter{Name: "moves", Upstream: func(_ *l7.Session, r *l7.Request) error {
	r.Host, r.Target = "inner.example", strings.Replace(r.Target, "/old/", "/new/", 1)
	return nil
}}

func TestALocationInvalidatesTheKeyOfItsURL(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ filters, target, location string }{
		{"cache", "/~a", "/%7Ea"},
		{"moves cache", "/old/a", "/new/a"},
		{"moves cache", "/old/a", "http://inner.example/new/a"},
		{"moves cache", "/old/a", "http://a.example/old/a"},
	} {
		o, _ := numbered(t, "Cache-Control: max-age=60\r\nLocation: "+test.location+"\r\n", "hello")
		options := labOptions{filters: map[string]l7.Filter{"cache": cacheFilter(nil), "moves": movesToInner}}
		c := startLab(t, options, smallCache+listening("normalize: true", routeWithFilters(strings.Fields(test.filters), o.addr))).dial()
		c.get(test.target)
		c.send(postTo("/old/list")).response()
		if field(c.get(test.target).head, "x-number") != "3" {
			t.Errorf("%+v: the old response stays", test)
		}
	}
}
