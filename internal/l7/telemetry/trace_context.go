package telemetry

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// TraceContext is the value of the field traceparent (W3C Trace Context, level 1, section 3.2).
type TraceContext struct {
	Trace   traceID
	Span    SpanID
	Sampled bool
}

// Valid IDs are not zero.
type (
	traceID [16]byte
	SpanID  [8]byte
)

const TraceparentLength = len("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")

// FindTraceparent returns the context of a request that has exactly one valid traceparent.
func FindTraceparent(h l7.Header) (c TraceContext, valid bool) {
	for i := range h {
		if httpfield.EqualFold(h[i].Name, "traceparent") {
			c, valid = parseTraceparent(h[i].Value)
			return c, valid && !h[i+1:].Has("traceparent")
		}
	}
	return c, false
}

// parseTraceparent parses version 00 of the header. In later versions, it reads only the fields that version 00 defines
// (section 3.2.4).
func parseTraceparent(s string) (c TraceContext, valid bool) {
	if len(s) < TraceparentLength || s[2] != '-' || s[35] != '-' || s[52] != '-' {
		return c, false
	}
	var version, flags [1]byte
	valid = decodeLowerHex(version[:], s) && decodeLowerHex(c.Trace[:], s[3:]) &&
		decodeLowerHex(c.Span[:], s[36:]) && decodeLowerHex(flags[:], s[53:])
	if rest := s[TraceparentLength:]; version[0] == 0xff || rest != "" && (version[0] == 0 || rest[0] != '-') {
		return c, false
	}
	c.Sampled = flags[0]&1 != 0
	return c, valid && c.Trace != traceID{} && c.Span != SpanID{}
}

// decodeLowerHex fills dst from the beginning of s. Unlike package hex, it rejects upper case.
func decodeLowerHex(dst []byte, s string) bool {
	for i := range 2 * len(dst) {
		digit := strings.IndexByte("0123456789abcdef", s[i])
		if digit < 0 {
			return false
		}
		dst[i/2] = dst[i/2]<<4 | byte(digit)
	}
	return true
}

// AppendTo appends the value of traceparent. It sets no flag other than "sampled" (section 3.2.2.5.2), because some
// receivers, such as Brave and older OpenTelemetry for Go, discard a field with other flags.
func (c TraceContext) AppendTo(dst []byte) []byte {
	dst = hex.AppendEncode(append(dst, "00-"...), c.Trace[:])
	dst = hex.AppendEncode(append(dst, '-'), c.Span[:])
	if c.Sampled {
		return append(dst, "-01"...)
	}
	return append(dst, "-00"...)
}

// NewTraceID returns a random ID of a trace.
func NewTraceID() (id traceID) {
	binary.BigEndian.PutUint64(id[:], max(1, rand.Uint64()))
	binary.BigEndian.PutUint64(id[8:], rand.Uint64())
	return id
}

// NewSpanID returns a random ID of a span.
func NewSpanID() (id SpanID) {
	binary.BigEndian.PutUint64(id[:], max(1, rand.Uint64()))
	return id
}
