package telemetry

import (
	"encoding/hex"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/grpc"
)

// This file writes the spans of requests in the JSON encoding of OTLP. Names, attributes and status
// follow the semantic conventions of OpenTelemetry for HTTP spans. Queries are omitted, because they may
// contain secrets.

// Span has what the spans of requests and attempts have in common.
type Span struct {
	Session    *l7.Session
	Trace      [16]byte
	ID, Parent SpanID // Parent is zero at the root of a trace
	Start, End time.Time
}

// The values of SpanKind.
const (
	spanServer = '2'
	spanClient = '3'
)

// AppendServerSpan appends the span of a finished request for a host, with the failure e or nil.
func AppendServerSpan(dst []byte, span Span, host string, o *Record, e *l7.Error) []byte {
	s, req, pattern := span.Session, span.Session.Request, ""
	if s.Route != nil {
		pattern = strings.Join(s.Route.Config.Match.Path, "|")
	}
	dst = span.appendStart(dst, spanServer)
	dst = AppendSpanName(dst, req.Method, pattern)
	dst = AppendAttribute(dst, "http.route", pattern)
	dst = AppendAttribute(dst, "url.scheme", s.Scheme())
	dst = AppendAttribute(dst, "url.path", req.Path())
	dst = AppendAttribute(dst, "server.address", host)
	dst = AppendAddressAttribute(dst, "client.address", s.Client())
	dst = AppendAttribute(dst, "network.protocol.version", SpanVersion(req.Version))
	dst = AppendAttribute(dst, "user_agent.original", req.Header.Get("user-agent"))
	dst = AppendNumberAttribute(dst, "http.request.body.size", o.BytesIn)
	dst = AppendNumberAttribute(dst, "http.response.body.size", o.BytesOut)
	dst = AppendAttribute(dst, "lbd.listener", o.Listener)
	if s.Route != nil {
		dst = AppendAttribute(dst, "lbd.route", s.Route.Name)
	}
	dst = AppendAttribute(dst, "lbd.cache", CacheResultNames[o.Cache])
	dst = AppendAttribute(dst, "lbd.grpc_status", o.GRPCStatus)
	dst = AppendAttribute(dst, "lbd.request_id", req.Header.Get("x-request-id"))
	failed := o.Status >= 500 || grpc.IsServerFault(o.GRPCStatus) || e != nil && e.Status >= 500 && e.Reason != lb.NotCached
	return AppendSpanEnd(dst, o.Status, e, failed)
}

// AppendAttemptSpan appends the span of an attempt at b, with the failure e or nil. number counts from 1, and
// status is 0 without a response.
func AppendAttemptSpan(dst []byte, span Span, b *l7.Backend, number, status int, e *l7.Error) []byte {
	dst = span.appendStart(dst, spanClient)
	dst = AppendSpanName(dst, span.Session.Request.Method, "")
	if path, unix := strings.CutPrefix(b.Address(), "unix:"); unix {
		dst = AppendAttribute(dst, "server.address", path)
	} else if address, err := netip.ParseAddrPort(b.Address()); err == nil {
		dst = AppendAddressAttribute(dst, "server.address", address.Addr())
		dst = AppendNumberAttribute(dst, "server.port", int64(address.Port()))
	}
	dst = AppendNumberAttribute(dst, "http.request.resend_count", int64(number-1))
	dst = AppendAttribute(dst, "lbd.pool", b.PoolName)
	return AppendSpanEnd(dst, status, e, status >= 400 || e != nil && e.Source != l7.FromClient)
}

// appendStart opens the span.
func (span *Span) appendStart(dst []byte, kind byte) []byte {
	dst = hex.AppendEncode(append(dst, `{"traceId":"`...), span.Trace[:])
	dst = hex.AppendEncode(append(dst, `","spanId":"`...), span.ID[:])
	if span.Parent != (SpanID{}) {
		dst = hex.AppendEncode(append(dst, `","parentSpanId":"`...), span.Parent[:])
	}
	dst = strconv.AppendInt(append(dst, `","startTimeUnixNano":"`...), span.Start.UnixNano(), 10)
	dst = strconv.AppendInt(append(dst, `","endTimeUnixNano":"`...), span.End.UnixNano(), 10)
	dst = append(append(dst, `","kind":`...), kind)
	return AppendMember(dst, `,"traceState":`, span.Session.Request.Header.Get("tracestate"))
}
