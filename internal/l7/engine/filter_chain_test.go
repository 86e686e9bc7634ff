package engine

import (
	"testing"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// The encoder checks the headers of a message again if a filter may have changed them.
func TestOnlyFiltersThatEditAMessageCauseAnotherCheck(t *testing.T) {
	request := func(*l7.Session) (*l7.Response, error) { return nil, nil }
	response := func(*l7.Session, *l7.Response) error { return nil }
	readOnly := stock.Extend(l7.Filter{Request: request, Response: response}, stock.Extras{ReadOnly: true})
	cache := stock.Extend(l7.Filter{}, stock.Extras{Cache: &stock.CacheSettings{}})
	for name, c := range map[string]struct {
		filters []l7.Filter
		in, out bool
	}{
		"none":                     {nil, false, false},
		"a cache":                  {[]l7.Filter{cache}, false, false},
		"read-only":                {[]l7.Filter{readOnly}, false, false},
		"a request's":              {[]l7.Filter{{Request: request}}, true, false},
		"a request's and a cache":  {[]l7.Filter{{Request: request}, cache}, true, false},
		"a cache and a response's": {[]l7.Filter{cache, {Response: response}}, false, true},
	} {
		var filters []Filter
		for _, f := range c.filters {
			filters = append(filters, Filter{Filter: stock.Unpack(f)})
		}
		if got := NewChain(filters); got.changesIn != c.in || got.changesOut != c.out {
			t.Errorf("%s: requests change %v, responses %v", name, got.changesIn, got.changesOut)
		}
	}
}
