package grpc

import (
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

// IsNative reports whether a request's Content-Type indicates gRPC. It returns false for gRPC-Web.
func IsNative(req *l7.Request) bool {
	if req == nil {
		return false
	}
	rest, ok := strings.CutPrefix(req.Header.Get("content-type"), "application/grpc")
	return ok && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// isGRPCWeb reports whether the client of a request uses gRPC-Web, the form of gRPC for
// browsers.
func isGRPCWeb(req *l7.Request) bool {
	rest, ok := strings.CutPrefix(req.Header.Get("content-type"), "application/grpc-web")
	rest = strings.TrimPrefix(rest, "-text")
	return ok && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// IsCall reports whether a request is a gRPC or gRPC-Web call.
func IsCall(req *l7.Request) bool {
	return req.Method == "POST" && (req.Version >= l7.HTTP20 && IsNative(req) || isGRPCWeb(req))
}

// IsServerFault reports whether a grpc-status is an error of the server, like a 5xx. The
// list is that of OpenTelemetry's semantic conventions for RPC.
func IsServerFault(status string) bool {
	switch status {
	case "2", "4", "12", "13", "14", "15": // UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE, DATA_LOSS
		return true
	}
	return false
}

// ExpectsStatus reports whether the client reads errors from grpc-status instead of the HTTP status. Only POST requests
// qualify. A gRPC error has the HTTP status 200, so a downstream cache might store it if it answered a GET.
func ExpectsStatus(req *l7.Request) bool {
	return req != nil && req.Method == "POST" && (IsNative(req) || isGRPCWeb(req))
}

// Response returns the response to a call that failed: HTTP status 200, and the grpc-status in
// the head (Trailers-Only in gRPC's PROTOCOL-HTTP2.md). The fields of h become metadata, except
// those about a body.
func Response(req *l7.Request, status int, message string, h l7.Header) *l7.Response {
	contentType := "application/grpc"
	if isGRPCWeb(req) {
		contentType = req.Header.Get("content-type")
	}
	res := &l7.Response{Status: 200, Header: l7.Header{
		{Name: "content-type", Value: contentType}, {Name: "grpc-status", Value: strconv.Itoa(status)},
		{Name: "grpc-message", Value: message},
	}}
	for _, f := range h {
		if !strings.HasPrefix(strings.ToLower(f.Name), "content-") {
			res.Header = append(res.Header, f)
		}
	}
	return res
}

// ErrDeadConnection marks a timeout of a backend's whole connection. Clients reconnect after UNAVAILABLE, but take
// DEADLINE_EXCEEDED for their own deadline, and give up.
var ErrDeadConnection = errors.New("the connection is dead")

// Status returns the grpc-status for an HTTP status, by gRPC's
// doc/http-grpc-status-mapping.md. A timeout of the call is DEADLINE_EXCEEDED instead of
// UNAVAILABLE.
func Status(e *l7.Error) int {
	isCallTimeout := e.Reason == lb.UpstreamTimeout && !errors.Is(e.Err, ErrDeadConnection)
	if isCallTimeout || e.Status == 408 || e.Status == 504 && e.Reason == lb.FilterError {
		return 4 // DEADLINE_EXCEEDED
	}
	switch e.Status {
	case 400:
		return 13 // INTERNAL
	case 401:
		return 16 // UNAUTHENTICATED
	case 403:
		return 7 // PERMISSION_DENIED
	case 404:
		return 12 // UNIMPLEMENTED
	case 413:
		return 8 // RESOURCE_EXHAUSTED
	case 429, 502, 503, 504:
		return 14 // UNAVAILABLE
	}
	return 2 // UNKNOWN
}

// Deadline returns the time at which the client stops waiting for a call, or 0 if it sent no valid grpc-timeout. began
// is when the call started, and the result uses the same clock.
func Deadline(req *l7.Request, began time.Duration) time.Duration {
	v, ok := req.Header.Lookup("grpc-timeout")
	if !ok || !IsCall(req) {
		return 0
	}
	d, ok := parseGRPCTimeout(v)
	if !ok {
		return 0
	}
	return began + max(d, 1)
}

var timeoutUnits = [256]time.Duration{
	'H': time.Hour, 'M': time.Minute, 'S': time.Second, 'm': time.Millisecond, 'u': time.Microsecond, 'n': time.Nanosecond,
}

// parseGRPCTimeout parses up to 8 digits and a unit (gRPC's PROTOCOL-HTTP2.md).
func parseGRPCTimeout(v string) (time.Duration, bool) {
	if len(v) < 2 || len(v) > 9 {
		return 0, false
	}
	n, err := strconv.ParseUint(v[:len(v)-1], 10, 32)
	if err != nil {
		return 0, false
	}
	const most = 365 * 24 * time.Hour // 8 digits of hours would overflow
	unit := timeoutUnits[v[len(v)-1]]
	if unit == 0 {
		return 0, false
	}
	if n > uint64(most/unit) {
		return most, true
	}
	return time.Duration(n) * unit, true
}
