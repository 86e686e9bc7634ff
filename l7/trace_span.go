package l7

import (
	"encoding/hex"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// This file writes spans in the JSON encoding of OTLP. Names, attributes and status follow the
// semantic conventions of OpenTelemetry for HTTP spans. Queries are omitted, because they may
// contain secrets.

// The values of SpanKind.
const (
	spanServer = '2'
	spanClient = '3'
)

// appendServerSpan appends the span of a finished request.
func (x *exchange) appendServerSpan(dst []byte) []byte {
	s, req, pattern := &x.session, x.session.Request, ""
	if s.Route != nil {
		pattern = s.Route.Config.Match.Path
	}
	var o outcome
	x.fillStats(&o)
	dst = x.appendSpanStart(dst, spanServer, x.trace.span, x.trace.parent, x.startedAt)
	dst = appendSpanName(dst, req.Method, pattern)
	dst = appendAttribute(dst, "http.route", pattern)
	dst = appendAttribute(dst, "url.scheme", s.Scheme())
	dst = appendAttribute(dst, "url.path", req.Path())
	dst = appendAttribute(dst, "server.address", x.authority.Name)
	dst = appendAddressAttribute(dst, "client.address", s.Client())
	dst = appendAttribute(dst, "network.protocol.version", spanVersion(req.Version))
	dst = appendAttribute(dst, "user_agent.original", req.Header.Get("user-agent"))
	dst = appendNumberAttribute(dst, "http.request.body.size", o.bytesIn)
	dst = appendNumberAttribute(dst, "http.response.body.size", o.bytesOut)
	dst = appendAttribute(dst, "lbd.listener", o.listener)
	if s.Route != nil {
		dst = appendAttribute(dst, "lbd.route", s.Route.Name)
	}
	dst = appendAttribute(dst, "lbd.cache", cacheResultNames[o.cache])
	dst = appendAttribute(dst, "lbd.grpc_status", o.grpcStatus)
	dst = appendAttribute(dst, "lbd.request_id", req.Header.Get("x-request-id"))
	e := x.failure
	failed := o.status >= 500 || isServerFault(o.grpcStatus) || e != nil && e.Status >= 500 && e != errNotStored
	return appendSpanEnd(dst, o.status, e, failed)
}

// appendAttemptSpan appends the span of the attempt that has ended, with the failure e or nil.
func (x *exchange) appendAttemptSpan(dst []byte, e *Error) []byte {
	a := &x.trace.attempt
	dst = x.appendSpanStart(dst, spanClient, a.id, x.trace.span, a.start)
	dst = appendSpanName(dst, x.session.Request.Method, "")
	if path, unix := strings.CutPrefix(a.backend.Address(), "unix:"); unix {
		dst = appendAttribute(dst, "server.address", path)
	} else if address, err := netip.ParseAddrPort(a.backend.Address()); err == nil {
		dst = appendAddressAttribute(dst, "server.address", address.Addr())
		dst = appendNumberAttribute(dst, "server.port", int64(address.Port()))
	}
	dst = appendNumberAttribute(dst, "http.request.resend_count", int64(a.number-1))
	dst = appendAttribute(dst, "lbd.pool", a.backend.pool.Name())
	return appendSpanEnd(dst, a.status, e, a.status >= 400 || e != nil && e.Source != FromClient)
}

// appendSpanStart opens a span that ends now.
func (x *exchange) appendSpanStart(dst []byte, kind byte, id, parent spanID, start time.Duration) []byte {
	dst = hex.AppendEncode(append(dst, `{"traceId":"`...), x.trace.trace[:])
	dst = hex.AppendEncode(append(dst, `","spanId":"`...), id[:])
	if parent != (spanID{}) {
		dst = hex.AppendEncode(append(dst, `","parentSpanId":"`...), parent[:])
	}
	dst = strconv.AppendInt(append(dst, `","startTimeUnixNano":"`...), x.thread.loop.At(start).UnixNano(), 10)
	dst = strconv.AppendInt(append(dst, `","endTimeUnixNano":"`...), x.thread.loop.Time().UnixNano(), 10)
	dst = append(append(dst, `","kind":`...), kind)
	return appendText(dst, `,"traceState":`, x.session.Request.Header.Get("tracestate"))
}

// appendSpanName appends the name, and opens the attributes with the method. Unknown methods are
// replaced, because stores of traces index both and clients can invent any number of them.
func appendSpanName(dst []byte, method, pattern string) []byte {
	name, original := method, ""
	switch method {
	case "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "CONNECT", "TRACE", "QUERY":
	default:
		name, method, original = "HTTP", "_OTHER", method
	}
	dst = append(append(dst, `,"name":"`...), name...)
	if pattern != "" {
		dst = appendJSON(append(dst, ' '), pattern)
	}
	dst = appendText(dst, `","attributes":[{"key":"http.request.method","value":{"stringValue":`, method)
	return appendAttribute(append(dst, "}}"...), "http.request.method_original", original)
}

// appendSpanEnd appends the result, and closes attributes and span.
func appendSpanEnd(dst []byte, status int, e *Error, failed bool) []byte {
	dst = appendNumberAttribute(dst, "http.response.status_code", int64(status))
	if e != nil {
		dst = appendAttribute(dst, "lbd.reason", string(e.Reason))
	}
	kind, message := "_OTHER", ""
	switch {
	case !failed:
		return append(dst, "]}"...)
	case e != nil:
		kind, message = string(e.Reason), cut(e.Error(), maxLogMessage)
	case status >= 400:
		kind = strconv.Itoa(status)
	}
	dst = append(appendAttribute(dst, "error.type", kind), `],"status":{"code":2`...)
	return append(appendText(dst, `,"message":`, message), "}}"...)
}

func spanVersion(v Version) string {
	text := strings.TrimPrefix(v.String(), "HTTP/")
	if v >= HTTP20 {
		return text[:1]
	}
	return text
}

// The functions below append an attribute, unless it has the zero value.

func appendAttribute(dst []byte, key, value string) []byte {
	if value == "" {
		return dst
	}
	return append(appendText(appendAttributeKey(dst, key), `{"stringValue":`, value), "}}"...)
}

func appendNumberAttribute(dst []byte, key string, value int64) []byte {
	if value == 0 {
		return dst
	}
	dst = append(appendAttributeKey(dst, key), `{"intValue":"`...)
	return append(strconv.AppendInt(dst, value, 10), `"}}`...)
}

func appendAddressAttribute(dst []byte, key string, value netip.Addr) []byte {
	if !value.IsValid() {
		return dst
	}
	dst = append(appendAttributeKey(dst, key), `{"stringValue":"`...)
	return append(value.WithZone("").AppendTo(dst), `"}}`...)
}

func appendAttributeKey(dst []byte, key string) []byte {
	return append(append(append(dst, `,{"key":"`...), key...), `","value":`...)
}
