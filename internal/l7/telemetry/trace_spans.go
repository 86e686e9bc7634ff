package telemetry

import (
	"encoding/hex"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/grpc"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// This file writes the spans of requests in the JSON encoding of OTLP. Names, attributes and status
// follow the semantic conventions of OpenTelemetry for HTTP spans. Queries are omitted, because they may
// contain secrets.

// Span holds the fields that request spans and attempt spans share.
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

// AppendServerSpan appends the span of a finished request for a host. e is the request's error, or nil.
func AppendServerSpan(dst []byte, span Span, host string, o *Record, e *l7.Error) []byte {
	s, req, pattern := span.Session, span.Session.Request, ""
	if r := stock.Of(s).Route; r != nil {
		pattern = strings.Join(r.Config.Match.Path, "|")
	}
	dst = span.appendStart(dst, spanServer)
	dst = appendSpanName(dst, req.Method, pattern)
	dst = appendAttribute(dst, "http.route", pattern)
	dst = appendAttribute(dst, "url.scheme", s.Scheme())
	dst = appendAttribute(dst, "url.path", withoutParameters(req.Target))
	dst = appendAttribute(dst, "server.address", host)
	dst = appendAddressAttribute(dst, "client.address", s.Client())
	dst = appendAttribute(dst, "network.protocol.version", spanVersion(req.Version))
	dst = appendAttribute(dst, "user_agent.original", req.Header.Get("user-agent"))
	dst = appendNumberAttribute(dst, "http.request.body.size", o.BytesIn)
	dst = appendNumberAttribute(dst, "http.response.body.size", o.BytesOut)
	dst = appendAttribute(dst, "lbd.listener", o.Listener)
	if s.Route != nil {
		dst = appendAttribute(dst, "lbd.route", s.Route.Name)
	}
	dst = appendAttribute(dst, "lbd.cache", CacheResultNames[o.Cache])
	dst = appendAttribute(dst, "lbd.grpc_status", o.GRPCStatus)
	dst = appendAttribute(dst, "lbd.request_id", req.Header.Get("x-request-id"))
	failed := o.Status >= 500 || grpc.IsServerFault(o.GRPCStatus) || e != nil && e.Status >= 500 && e.Reason != lb.NotCached
	return appendSpanEnd(dst, o.Status, e, failed)
}

// AppendAttemptSpan appends the span of an attempt at backend b. number counts the attempts from 1. status is 0 if
// there was no response, and e is the attempt's error, or nil.
func AppendAttemptSpan(dst []byte, span Span, b *l7.Backend, number, status int, e *l7.Error) []byte {
	dst = span.appendStart(dst, spanClient)
	dst = appendSpanName(dst, span.Session.Request.Method, "")
	if path, unix := strings.CutPrefix(b.Address, "unix:"); unix {
		dst = appendAttribute(dst, "server.address", path)
	} else if address, err := netip.ParseAddrPort(b.Address); err == nil {
		dst = appendAddressAttribute(dst, "server.address", address.Addr())
		dst = appendNumberAttribute(dst, "server.port", int64(address.Port()))
	}
	dst = appendNumberAttribute(dst, "http.request.resend_count", int64(number-1))
	dst = appendAttribute(dst, "lbd.pool", b.PoolName)
	return appendSpanEnd(dst, status, e, status >= 400 || e != nil && e.Source != l7.FromClient)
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
	return appendMember(dst, `,"traceState":`, span.Session.Request.Header.Get("tracestate"))
}
