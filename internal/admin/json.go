package admin

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"syscall"
	"time"
)

// writeTimeout bounds the time to write a response. Event streams extend the deadline with each event.
const writeTimeout = 2 * time.Minute

func deadline() time.Time { return time.Now().Add(writeTimeout) }

func readJSON(r *http.Request, v any) error {
	r.Body = http.MaxBytesReader(nil, r.Body, maxRequest)
	return readLargeJSON(r, v)
}

// readLargeJSON is readJSON without the maxRequest limit, so only the endpoint's own limit applies.
func readLargeJSON(r *http.Request, v any) error {
	d := json.NewDecoder(r.Body)
	d.DisallowUnknownFields()
	err := d.Decode(v)
	if big := (*http.MaxBytesError)(nil); errors.As(err, &big) {
		return tooLarge(big.Limit)
	}
	if err != nil {
		return badRequest("read the request: %v", err)
	}
	if d.Decode(new(json.RawMessage)) != io.EOF {
		return badRequest("read the request: more than one JSON value")
	}
	return nil
}

func writeJSON(w http.ResponseWriter, v any) error {
	w.Header().Set("Content-Type", "application/json")
	e := json.NewEncoder(w)
	e.SetEscapeHTML(false)
	return ignoreDisconnect(e.Encode(v))
}

// problemOf converts an error to the body of a response.
func problemOf(err error) *Error {
	var e *Error
	switch {
	case errors.As(err, &e):
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		e = &Error{Status: http.StatusServiceUnavailable, Code: CodeBusy, Detail: err.Error()}
	default:
		e = &Error{Status: http.StatusInternalServerError, Code: CodeInternal, Detail: err.Error()}
	}
	out := *e
	out.Type = "about:blank"
	out.Title = http.StatusText(out.Status)
	return &out
}

// WriteError responds with problem+json (RFC 9457). An *Error gives its own status. The end of a context results in 503,
// and any other error in 500.
func WriteError(w http.ResponseWriter, err error) {
	out := problemOf(err)
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(out.Status)
	_ = json.NewEncoder(w).Encode(out) // only the write to the client can fail
}

// ignoreDisconnect filters the error from writing a response. It returns nil if the write failed only because the
// client has disconnected.
func ignoreDisconnect(err error) error {
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		return nil
	}
	return err
}
