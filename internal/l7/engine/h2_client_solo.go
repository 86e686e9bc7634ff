package engine

import (
	"errors"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/l7"
)

// Some backends close an HTTP/2 connection, with all requests on it, if one request's head is longer than they accept.
// So a request with a long head gets a connection to itself, until the backend has responded to a head of that length.
//
// If a shared connection ends with requests on it, each request is retried on a dedicated connection. If the dedicated
// connection ends as well, its request is probably the cause. That request is not retried again, because it would also
// end the next backend's connections.

// dialSoloH2 opens a connection to e for one request.
func (t *Thread) dialSoloH2(_ *Exchange, e *Endpoint, limits *config.PoolLimits, serverName string) (*clientH2, *l7.Error) {
	t.evictH2(e, limits, serverName)
	if e.atLimit(limits) {
		return nil, ErrorFull()
	}
	c, err := t.dialH2(e, limits, serverName)
	if err != nil {
		return nil, httpmsg.DialError(err)
	}
	c.Solo = true
	return c, nil
}

// requestCount returns how many requests the connection has carried.
func (c *clientH2) requestCount() int {
	if c.conn == nil {
		return 0
	}
	return c.conn.Opened()
}

// closedByFault reports whether a stream ended because the backend closed the whole connection abnormally. A graceful
// GOAWAY does not count.
func closedByFault(err error) bool {
	var stream *h2.StreamError
	if errors.As(err, &stream) {
		return stream.ConnectionFault
	}
	return err != nil
}

// isolate gives the request's next attempt a dedicated connection, because the request may have caused this connection
// to close.
func (c *clientH2) isolate(x *Exchange, e *l7.Error) {
	c.endpoint.longestAccepted.suspect(httpmsg.HeadWeight(&x.UpstreamRequest), c.thread.Loop.Now())
	if c.Solo {
		e.Failure = l7.FailedOther
	}
	// Pretend that the connection was a reused one. The request is then retried under the same rules as when a backend
	// closes an idle connection.
	x.history.isolated, x.connectionReused = true, true
}
