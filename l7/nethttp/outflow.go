package nethttp

import (
	"github.com/cirque-lb/lb/internal/l7/private"
	"github.com/cirque-lb/lb/l7"
)

// maxBuffered limits how many body bytes from a middleware can be waiting for the proxy to send them.
const maxBuffered = 8 << 20

var keepLength = private.KeepLength.(func(*l7.Session))

// outflow tracks a request or response body as it passes through a middleware. If the message keeps its Content-Length,
// outflow ensures that the middleware does not change the body's size. Otherwise the receiver could read extra bytes as
// the start of the next message.
type outflow struct {
	length   int64   // the Content-Length; any length is allowed if this is not positive
	mismatch *misuse // the error to return for a wrong length
	in, out  int64
	pending  []byte
}

// keepLength keeps the Content-Length of the current message, if it has one.
func (o *outflow) keepLength(s *l7.Session, length int64, mismatch *misuse) {
	keepLength(s)
	o.length, o.mismatch = length, mismatch
}

// pass returns the bytes to send for one chunk. Its arguments are the chunk's size before the middleware, the
// middleware's output for it, and whether it is the last chunk.
func (o *outflow) pass(n int, produced []byte, end bool) ([]byte, error) {
	if o.length <= 0 {
		return produced, nil
	}
	if len(o.pending) > 0 {
		produced = append(o.pending, produced...)
	}
	o.in += int64(n)
	size, room := int64(len(produced)), o.in-o.out
	if end && size != room || size > room+maxBuffered {
		return nil, o.mismatch
	}
	size = min(size, room)
	if !end && size > 0 && o.out+size == o.length {
		size-- // hold back the last byte: if the middleware still fails, the message must not look complete
	}
	o.out += size
	o.pending = produced[size:]
	return produced[:size], nil
}
