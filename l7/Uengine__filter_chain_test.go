package l7

import (
	"testing"
)

// The encoder checks the headers of a message again if a filter may have changed them.
func TestOnlyFiltersThatEditAMessageCauseAnotherCheck(t *testing.T) {
	request := func(*Session) (*Response, error) { return nil, nil }
	response := func(*Session, *Response) error { return nil }
	cache := Filter{Cache: &CacheSettings{}}
	for name, c := range map[string]struct {
		filters []Filter
		in, out bool
	}{
		"none":                     {nil, false, false},
		"a cache":                  {[]Filter{cache}, false, false},
		"read-only":                {[]Filter{{ReadOnly: true, Request: request, Response: response}}, false, false},
		"a request's":              {[]Filter{{Request: request}}, true, false},
		"a request's and a cache":  {[]Filter{{Request: request}, cache}, true, false},
		"a cache and a response's": {[]Filter{cache, {Response: response}}, false, true},
	} {
		var filters []BuiltFilter
		for _, f := range c.filters {
			filters = append(filters, BuiltFilter{Filter: f})
		}
		if got := NewChain(filters); got.changesIn != c.in || got.changesOut != c.out {
			t.Errorf("%s: requests change %v, responses %v", name, got.changesIn, got.changesOut)
		}
	}
}
