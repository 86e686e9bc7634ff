package engine

import (
	"errors"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

// A filter can change a request's body, and the length that the head announces. If the body were longer, an HTTP/1
// backend would take the rest for the next client's request. So the exchange counts before it sends.

var (
	errWrongLength = errors.New("a filter has set a Request.Length that differs from the length of the body")
	errEarlyBody   = errors.New("a filter has set Request.Body before the client's body was complete; raise its ReadBody")
	errCachedBody  = errors.New("a filter before the cache has set Request.Body, which is not a part of the cache key")
)

// lengthCheck compares an attempt's body with its announced length. The zero value checks nothing.
type lengthCheck struct {
	isOn bool
	left int64
}

// admits counts n more bytes, and reports whether the length can still be right.
func (c *lengthCheck) admits(n int64, end bool) bool {
	c.left -= n
	return !c.isOn || c.left == 0 || c.left > 0 && !end
}

// checkBody runs before the head is sent, if filters may have changed the request.
func (x *Exchange) checkBody() error {
	out, isComplete := &x.UpstreamRequest, x.body.ended
	if out.Body != nil {
		if !isComplete {
			return errEarlyBody
		}
		out.Length = int64(len(out.Body))
		x.body.endReplay()
		return nil
	}
	x.length = lengthCheck{isOn: out.Length >= 0, left: out.Length}
	known := x.Session.Request.Length
	contradictsClient := x.length.isOn && known >= 0 && known != out.Length && !x.filtersRequestBody() && !isComplete
	if contradictsClient || !x.length.admits(x.body.size(), isComplete) {
		return errWrongLength
	}
	return nil
}

func errorOfFilter(err error) *l7.Error {
	return &l7.Error{Status: 500, Reason: lb.FilterError, Err: err}
}
