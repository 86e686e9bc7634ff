package l7

import (
	"cmp"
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

// Error says why a client did not get a complete response from a backend. A filter can return an Error from a phase to
// choose the status and reason. Any other error from a filter becomes a 500.
//
// Each phase gets its own copy of an Error, so compare it with errors.Is rather than with ==.
type Error struct {
	// Status is the response status; 0 means 500. If the response has already begun, Status is ignored and the response
	// is aborted.
	Status int
	Source Source
	Reason lb.Reason // for the log line and the metrics
	Sent   bool      // the backend may have received a part of the request
	Err    error     // for the log line; may be nil
	// RetryAfter sets the Retry-After header of a 429 or 503. The value is rounded up to whole seconds, and is at least
	// 1 s.
	RetryAfter time.Duration
	// Header holds additional response fields, such as WWW-Authenticate.
	Header Header

	// Failure says how an attempt failed. The proxy sets this field.
	Failure Failure

	original *Error // the error from which the proxy has copied this one, or nil
}

// Failure says how an attempt failed, which decides whether a retry is safe.
type Failure uint8

// The kinds of failures.
const (
	FailedOther      Failure = iota
	FailedConnect            // no connection could be opened, or none is free
	FailedNoResponse         // the connection ended before the first byte of a response
	FailedRefused            // the backend refused the stream: it did not process the request
	FailedGoaway             // the stream's ID is above the last stream ID in a GOAWAY (RFC 9113, section 6.8)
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

// Is reports whether e is the proxy's copy of target.
func (e *Error) Is(target error) bool { return e.original != nil && target == error(e.original) }

func (e *Error) clone() *Error {
	if e == nil {
		return nil
	}
	own := *e
	own.Header, own.original = e.Header.Clone(), cmp.Or(e.original, e)
	return &own
}
