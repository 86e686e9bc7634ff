package l7

import (
	"strings"
	"time"
)

// streamSilence is how long a backend may be silent before and inside a stream, unless the route
// sets timeout.request or timeout.idle. It equals the time-out of the usual clients of model servers.
const streamSilence = 10 * time.Minute

const eventStream = "text/event-stream"

// isStream reports whether the response is a stream. Every response of unknown length can be one,
// because model servers also stream JSON and plain text. A fetch of the cache can delay other
// requests, so a stored response counts only if it is an event stream.
func (x *exchange) isStream() bool {
	res := x.session.Response
	if res == nil || res.Length >= 0 {
		return false
	}
	if f, fetches := x.downstream.(*cacheFetch); fetches {
		r := f.requester()
		return r != nil && r.relays || strings.HasPrefix(res.Header.Get("content-type"), eventStream)
	}
	return x.hasClient()
}

// hasClient reports whether a client waits for the response. It cancels the request when it leaves.
func (x *exchange) hasClient() bool {
	switch x.downstream.(type) {
	case *serverH1, *streamH2, *streamH3:
		return x.fromNode == nil
	}
	return false
}

// streamWait returns how much longer the response's head may take after the default timeout.request.
// A model server responds to a POST after its computation, and many servers send the head of an event
// stream with the first event. Other requests gain more from a retry.
func (x *exchange) streamWait() time.Duration {
	req := x.session.Request
	mayBeSlow := req.Method == "POST" && !x.isIdempotent() || strings.Contains(req.Header.Get("accept"), eventStream)
	if !mayBeSlow || !x.hasClient() || !x.route.Config.Timeout.DefaultRequest {
		return 0
	}
	return max(0, x.requestSentAt+streamSilence-x.thread.loop.Now())
}
