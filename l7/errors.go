package l7

import (
	"fmt"
	"time"

	"github.com/cirque-lb/lb"
)

// Source is the side that caused an error.
type Source uint8

// The sources.
const (
	FromProxy Source = iota
	FromClient
	FromUpstream
)

func (s Source) String() string {
	return [...]string{"proxy", "client", "upstream"}[min(s, FromUpstream)]
}

// Error is the reason why a client did not get a complete response of a backend. Filters
// return it from their phases to choose status and reason themselves; every other error
// of a filter becomes a 500.
type Error struct {
	// Status is the status of the response, 500 if it is 0. Without effect if a response
	// has begun: that one is aborted.
	Status int
	Source Source
	Reason lb.Reason // for the log line and the metrics
	Sent   bool      // the backend may have received a part of the request
	Err    error     // for the log line; may be nil
	// RetryAfter is the Retry-After of a 429 or 503, rounded up to seconds, at least 1 s.
	RetryAfter time.Duration
	// Header holds further fields of the response, such as WWW-Authenticate.
	Header Header

	// Failure is the kind of a failed attempt. The proxy sets it.
	Failure Failure
}

// Failure is the kind of a failed attempt. It decides whether a retry is safe.
type Failure uint8

// The kinds of failures.
const (
	FailedOther      Failure = iota
	FailedConnect            // no connection could be opened, or none is free
	FailedNoResponse         // the connection ended before a byte of a response
	FailedRefused            // the backend refused the stream: it did not process the request
	FailedGoaway             // the stream is above the last one of a GOAWAY (RFC 9113, section 6.8)
	FailedTimeout            // the response was late, or the backend did not read the request
	FailedStatus             // the status of the response is in retry.status, or a RetryStatus phase returned true
)

func (e *Error) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("%s: %s", e.Source, e.Reason)
	}
	return fmt.Sprintf("%s: %s: %v", e.Source, e.Reason, e.Err)
}

func (e *Error) Unwrap() error { return e.Err }
