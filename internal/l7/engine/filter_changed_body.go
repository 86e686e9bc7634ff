package engine

import (
	"time"

	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/l7"
)

// Some fields in a backend's response head describe the body. When a ResponseBody phase changes the body, the proxy
// must correct those fields. It must make the same corrections in a 304 and in the response to a HEAD request, although
// these have no body (RFC 9110 sections 8.6, 9.3.2 and 15.4.5).

// describeBody corrects the head of a response if a filter changes its body.
func (x *Exchange) describeBody(res *l7.Response, end bool) {
	switch {
	case res.Status == 304 && httpmsg.HasWeakCopy(x.Session.Request, res):
		httpmsg.DescribeChanged(res)
	case !x.changesBody(res, end):
	case x.onlyCompresses():
		httpmsg.DescribeCompressed(res)
	default:
		httpmsg.DescribeChanged(res)
	}
}

// onlyCompresses reports whether no filter changes the response's body other than by a content coding.
func (x *Exchange) onlyCompresses() bool {
	ignored := x.chosen().skipResponseBody
	for _, i := range x.chain.responseBody {
		if x.chain.Filters[i].Compression != nil {
			ignored |= 1 << i
		}
	}
	return !x.runsAny(x.chain.responseBody, ignored)
}

// emptyWait limits how long the proxy holds back a response head to find out whether the body is empty; see mayBeEmpty.
// A short wait is enough: if a backend writes the head and the body separately, the two writes are only microseconds
// apart.
const emptyWait = 20 * time.Millisecond

// mayBeEmpty reports whether the Response phases must be delayed, because res has an unknown length and may turn out to
// have no body. Filters need to know that before they edit the head. For example, they must not add a Content-Encoding
// if the body is empty.
func (x *Exchange) mayBeEmpty(res *l7.Response) bool {
	return len(x.chain.responseBody) > 0 && res.Length < 0 && x.Session.Request.Method != "HEAD"
}

// sendDelayedHead runs the Response phases for a head that was held back. It reports whether the body should be sent
// next, which is not the case if the body is empty or a filter failed.
func (x *Exchange) sendDelayedHead(empty bool) bool {
	x.response.enter(responseInFilters)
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
	case !x.FiltersResponseBody():
		return false
	case res.Status == 304:
		return true
	case x.Session.Request.Method == "HEAD":
		return res.Length != 0 && res.Status != 204
	}
	return !end
}
