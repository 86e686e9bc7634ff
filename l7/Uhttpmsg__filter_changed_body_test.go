package l7

import (
	"testing"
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
		req := &Request{Header: Header{{Name: "If-None-Match", Value: c.sent}}}
		if got := HasWeakCopy(req, &Response{Header: Header{{Name: "etag", Value: `"v1"`}}}); got != c.weak {
			t.Errorf("%s: got %v, want %v", c.sent, got, c.weak)
		}
	}
}
