package engine

import (
	"time"

	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/l7"
)

// A backend's response head describes the body that the backend sent. When a ResponseBody phase changes that body, the
// header fields that describe it become wrong. The responses to GET and HEAD, and a 304, must all correct those fields
// in the same way (RFC 9110 sections 8.6, 9.3.2 and 15.4.5).

// describeBody corrects the head of a response if a filter changes its body.
func (x *Exchange) describeBody(res *l7.Response, end bool) {
	if x.changesBody(res, end) || res.Status == 304 && httpmsg.HasWeakCopy(x.Session.Request, res) {
		httpmsg.DescribeChanged(res)
	}
}

// emptyWait is the longest that a response head without a length is held back while waiting for the first byte or the
// end of its body. Backends that write head and body separately do so within microseconds.
const emptyWait = 20 * time.Millisecond

// mayBeEmpty reports whether the Response phases must wait until it is known whether res has a body. Filters describe
// the body in the head, and must not, for example, add a Content-Encoding for an empty body.
func (x *Exchange) mayBeEmpty(res *l7.Response) bool {
	return len(x.chain.responseBody) > 0 && res.Length < 0 && x.Session.Request.Method != "HEAD"
}

// sendDelayedHead runs the Response phases for a head that was held back. It reports whether the body should be sent
// next, which is not the case if the body is empty or a filter failed.
func (x *Exchange) sendDelayedHead(empty bool) bool {
	x.headDelayed = false
	if empty {
		x.headOnly, x.Session.Response.Length = true, 0
	} else if x.Upstream != nil {
		x.waitForBody()
	}
	serial := x.Serial
	x.responsePhases(0)
	return !empty && x.Serial == serial && !x.Finished && !x.generated
}

// changesBody reports whether a filter changes this response's body. For a HEAD request or a 304, it answers for the
// body that a GET would return. Empty bodies are never passed to filters.
func (x *Exchange) changesBody(res *l7.Response, end bool) bool {
	switch {
	case !x.changesLength(x.chain.responseBody, x.skipResponseBody, x.keepResponseLength):
		return false
	case res.Status == 304:
		return true
	case x.Session.Request.Method == "HEAD":
		return res.Length != 0 && res.Status != 204
	}
	return !end
}
