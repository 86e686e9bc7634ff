package l7test_test

import (
	"io"
	"net/http"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/l7test"
)

// keeper is a filter that responds with a field of the previous request.
func keeper(keep func(l7.Header) l7.Header) l7.Builder {
	return func(l7.Settings) (l7.Filter, error) {
		var last l7.Header
		return l7.Filter{
			Borrows: true,
			Request: func(s *l7.Session) (*l7.Response, error) {
				previous := last.Get("x-number")
				last = keep(s.Request.Header)
				return &l7.Response{Status: 200, Body: []byte(previous)}, nil
			},
		}, nil
	}
}

// The memory of a request is reused by the next one. A test must find a filter that keeps
// a header without a copy.
func TestFiltersThatKeepMemoryWithoutACopyFail(t *testing.T) {
	for name, c := range map[string]struct {
		keep func(l7.Header) l7.Header
		good bool
	}{
		"a clone":         {l7.Header.Clone, true},
		"the slice":       {func(h l7.Header) l7.Header { return h }, false},
		"only its fields": {func(h l7.Header) l7.Header { return slices.Clone(h) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			p := l7test.Start(t, map[string]l7.Builder{"keeper": keeper(c.keep)},
				`routes: [ { filters: [ keeper: {} ], respond: { body: x } } ]`)
			got := ""
			for _, n := range []string{"1", "2"} {
				req, _ := http.NewRequest("GET", p.URL, nil)
				req.Header.Set("X-Number", n)
				res, err := http.DefaultClient.Do(req)
				if err != nil {
					t.Fatal(err)
				}
				b, _ := io.ReadAll(res.Body)
				res.Body.Close()
				got = string(b)
			}
			if good := got == "1"; good != c.good {
				t.Errorf("the second response is %q", got)
			}
		})
	}
}
