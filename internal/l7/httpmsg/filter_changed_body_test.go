package httpmsg

import (
	"testing"

	"github.com/cirque-lb/lb/l7"
)

func TestA304HasTheETagOfTheCachedCopy(t *testing.T) {
	for _, c := range []struct {
		sent string
		weak bool
	}{
		{`W/"v1"`, true},
		{`"v1"`, false},
		{`"v0", W/"v1"`, true},
		{`W/"v1", "v1"`, false},
		{`W/"v10"`, false},
		{`*`, false},
		{``, false},
	} {
		req := &l7.Request{Header: l7.Header{{Name: "If-None-Match", Value: c.sent}}}
		if got := HasWeakCopy(req, &l7.Response{Header: l7.Header{{Name: "etag", Value: `"v1"`}}}); got != c.weak {
			t.Errorf("%s: got %v, want %v", c.sent, got, c.weak)
		}
	}
}
