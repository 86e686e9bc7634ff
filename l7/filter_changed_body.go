package l7

import (
	"strings"
	"time"
)

// A backend's response head describes the body that the backend sent. When a
// ResponseBody phase changes that body, the fields below would be wrong, and GET,
// HEAD and 304 must agree on what replaces them (RFC 9110 sections 8.6, 9.3.2 and
// 15.4.5).

// describeBody corrects the head of a response if a filter changes its body.
func (x *exchange) describeBody(res *Response, end bool) {
	if x.changesBody(res, end) || res.Status == 304 && hasWeakCopy(x.session.Request, res) {
		describeChanged(res)
	}
}

// emptyWait is how long a head without a length is delayed until the first byte or the end
// of its body arrives. Backends that write them separately do it within microseconds.
const emptyWait = 20 * time.Millisecond

// mayBeEmpty reports whether the Response phases must wait until it is known whether res
// has a body. Filters describe the body in the head, and an empty one has no
// Content-Encoding.
func (x *exchange) mayBeEmpty(res *Response) bool {
	return len(x.chain.responseBody) > 0 && res.Length < 0 && x.session.Request.Method != "HEAD"
}

// sendDelayedHead runs the Response phases of a delayed head. It reports whether the body
// follows, which it does not if it is empty or a filter failed.
func (x *exchange) sendDelayedHead(empty bool) bool {
	x.headDelayed = false
	if empty {
		x.headOnly, x.session.Response.Length = true, 0
	} else if x.upstream != nil {
		x.waitForBody()
	}
	serial := x.serial
	x.responsePhases(0)
	return !empty && x.serial == serial && !x.finished && !x.generated
}

// changesBody reports whether a filter changes the body of this response, or for a HEAD
// or a 304 the body that a GET would get. Filters receive no empty bodies.
func (x *exchange) changesBody(res *Response, end bool) bool {
	switch {
	case !x.filtersResponseBody():
		return false
	case res.Status == 304:
		return true
	case x.session.Request.Method == "HEAD":
		return res.Length != 0 && res.Status != 204
	}
	return !end
}

// describeChanged corrects the fields of a response whose body a filter changes. The ETag
// becomes weak, because a compressor's output may differ each time. Revalidation still
// works, because backends compare If-None-Match weakly.
func describeChanged(res *Response) {
	res.Length = -1
	res.Header.Del("accept-ranges")
	res.Header = withoutDigests(res.Header)
	weakenETag(res.Header)
}

// weakenETag marks a strong ETag as weak (RFC 9110, section 8.8.1).
func weakenETag(h Header) {
	for i := range h {
		if equalFold(h[i].Name, "etag") && strings.HasPrefix(h[i].Value, `"`) {
			h[i].Value = "W/" + h[i].Value
		}
	}
}

// hasWeakCopy reports whether the client's cached copy has the ETag of a 304 as a weak one.
// Then a filter had changed the body. The 304 itself often does not show that, because it
// lacks the Content-Type by which filters choose.
func hasWeakCopy(req *Request, res *Response) bool {
	tag := res.Header.Get("etag")
	if !strings.HasPrefix(tag, `"`) {
		return false
	}
	weak := false
	for _, f := range req.Header {
		if !equalFold(f.Name, "if-none-match") {
			continue
		}
		for rest := f.Value; ; {
			before, after, found := strings.Cut(rest, tag)
			if !found {
				break
			}
			if !strings.HasSuffix(before, "W/") {
				return false
			}
			weak, rest = true, after
		}
	}
	return weak
}
