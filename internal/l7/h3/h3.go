// Package h3 turns the streams of a QUIC connection, which carry only bytes, into requests and responses. It encodes
// and decodes HTTP/3 (RFC 9114) for a server. It does no I/O, so that an event loop can use it.
//
// A Request parses the stream of one request, a Control the control stream of a client, and an
// Encoder writes responses. QPACK (RFC 9204) is used without a dynamic table in both
// directions, so no stream waits for another one. Every buffer is bounded. None of the types may
// be used concurrently. Start reading at Request.Next.
package h3

import "fmt"

// ErrCode is an error code of RFC 9114, section 8.1, or of RFC 9204, section 6.
type ErrCode uint64

// The error codes.
const (
	NoError              ErrCode = 0x100
	GeneralProtocolError ErrCode = 0x101
	InternalError        ErrCode = 0x102
	StreamCreationError  ErrCode = 0x103
	ClosedCriticalStream ErrCode = 0x104
	FrameUnexpected      ErrCode = 0x105
	FrameError           ErrCode = 0x106
	ExcessiveLoad        ErrCode = 0x107
	IDError              ErrCode = 0x108
	SettingsError        ErrCode = 0x109
	MissingSettings      ErrCode = 0x10a
	RequestRejected      ErrCode = 0x10b
	RequestCancelled     ErrCode = 0x10c
	RequestIncomplete    ErrCode = 0x10d
	MessageError         ErrCode = 0x10e
	ConnectError         ErrCode = 0x10f
	VersionFallback      ErrCode = 0x110
	DecompressionFailed  ErrCode = 0x200
	EncoderStreamError   ErrCode = 0x201
	DecoderStreamError   ErrCode = 0x202
)

var codeNames = map[ErrCode]string{
	NoError: "H3_NO_ERROR", GeneralProtocolError: "H3_GENERAL_PROTOCOL_ERROR", InternalError: "H3_INTERNAL_ERROR",
	StreamCreationError: "H3_STREAM_CREATION_ERROR", ClosedCriticalStream: "H3_CLOSED_CRITICAL_STREAM",
	FrameUnexpected: "H3_FRAME_UNEXPECTED", FrameError: "H3_FRAME_ERROR", ExcessiveLoad: "H3_EXCESSIVE_LOAD",
	IDError: "H3_ID_ERROR", SettingsError: "H3_SETTINGS_ERROR", MissingSettings: "H3_MISSING_SETTINGS",
	RequestRejected: "H3_REQUEST_REJECTED", RequestCancelled: "H3_REQUEST_CANCELLED", RequestIncomplete: "H3_REQUEST_INCOMPLETE",
	MessageError: "H3_MESSAGE_ERROR", ConnectError: "H3_CONNECT_ERROR", VersionFallback: "H3_VERSION_FALLBACK",
	DecompressionFailed: "QPACK_DECOMPRESSION_FAILED", EncoderStreamError: "QPACK_ENCODER_STREAM_ERROR",
	DecoderStreamError: "QPACK_DECODER_STREAM_ERROR",
}

func (c ErrCode) String() string {
	if name := codeNames[c]; name != "" {
		return name
	}
	return fmt.Sprintf("error code 0x%x", uint64(c))
}

// Error is a violation of the protocol. The owner closes the connection with Code, or resets the
// stream if Stream is set.
type Error struct {
	Code   ErrCode
	Stream bool // only this stream is affected
	Reason string
}

func (e *Error) Error() string {
	if e.Stream {
		return "stream error " + e.Code.String() + ": " + e.Reason
	}
	return "connection error " + e.Code.String() + ": " + e.Reason
}

func connError(code ErrCode, reason string) *Error { return &Error{Code: code, Reason: reason} }
func streamError(code ErrCode, reason string) *Error {
	return &Error{Code: code, Stream: true, Reason: reason}
}

// Types of unidirectional streams (RFC 9114, section 6.2, and RFC 9204, section 4.2).
const (
	ControlStream uint64 = 0x0
	PushStream    uint64 = 0x1
	EncoderStream uint64 = 0x2
	DecoderStream uint64 = 0x3
)

// appendVarint appends a QUIC variable-length integer (RFC 9000, section 16). v must be below 1<<62.
func appendVarint(b []byte, v uint64) []byte {
	switch {
	case v < 1<<6:
		return append(b, byte(v))
	case v < 1<<14:
		return append(b, 0x40|byte(v>>8), byte(v))
	case v < 1<<30:
		return append(b, 0x80|byte(v>>24), byte(v>>16), byte(v>>8), byte(v))
	}
	return append(b, 0xc0|byte(v>>56), byte(v>>48), byte(v>>40), byte(v>>32), byte(v>>24), byte(v>>16), byte(v>>8), byte(v))
}

// varint reads an integer at the front of p. n is its length, or 0 if p does not have all of it.
func varint(p []byte) (v uint64, n int) {
	if len(p) == 0 {
		return 0, 0
	}
	n = 1 << (p[0] >> 6)
	if len(p) < n {
		return 0, 0
	}
	v = uint64(p[0] & 0x3f)
	for _, b := range p[1:n] {
		v = v<<8 | uint64(b)
	}
	return v, n
}

// ReadStreamType reads the type at the front of a unidirectional stream. n is its length, or 0 if
// p does not have all of it.
func ReadStreamType(p []byte) (kind uint64, n int) { return varint(p) }
