// Package h2 lets an event loop serve HTTP/2 (RFC 9113) without the goroutines that net/http needs for each connection
// and stream. It implements one side of a connection, turning received bytes into events and outgoing messages into
// bytes. It uses no socket or clock.
//
// The owner passes received bytes to Conn.Receive, which calls the Handler. The owner also writes the result of
// Conn.Output, and reports to Conn.Advance how much was written. A Conn and its Streams belong to one loop and use no
// locks. Start reading at Conn.Receive and Conn.Output. Conn.Export and Import move a connection to another process.
//
// The package guarantees that the Handler never receives a malformed message, and that a truncated message never looks
// complete. Every buffer is bounded, provided that the owner stops reading from the peer while Conn.Congested is true.
// A peer that causes too much unproductive work (see Budget) is disconnected with ENHANCE_YOUR_CALM.
package h2

import (
	"errors"
	"fmt"
	"time"
)

// Preface is what a client sends before its first frame.
const Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// Field is one line of a header or trailer section.
type Field struct{ Name, Value string }

// Head is the first header section of a message. The Head and its Fields are valid during
// the call of Handler.Head. The strings stay valid.
type Head struct {
	Method    string // this and the next four fields are set only in requests
	Scheme    string
	Authority string // "" if there is none
	Path      string
	Protocol  string // set only in an extended CONNECT (RFC 8441)

	Status int // set only in responses; 1xx heads may precede the final one

	Length   int64   // Content-Length, or -1
	Fields   []Field // in their original order, without pseudo-header fields; see JoinCookies
	TooLarge bool    // a limit was exceeded and Fields is incomplete, so respond with 431

	cookieIndex int      // 1 + the index of the Cookie field, or 0 if there is none
	crumbs      []string // the values of all Cookie fields
}

// Handler receives the peer's messages. It may call any Conn method except Receive, Output and Fail.
type Handler interface {
	// Head begins a message. For a server, that is a request on a new stream, and for a client it is a response. A
	// server calls h.JoinCookies before it reads the fields, as it does in Refused.
	Head(s *Stream, h *Head, end bool)
	// Data delivers a part of the body. p is valid during the call. The bytes return to the
	// receive window at once, or after Resume if the stream is paused.
	Data(s *Stream, p []byte, end bool)
	// Trailers ends a message with a trailer section.
	Trailers(s *Stream, fields []Field)
	// StreamWritable reports that few queued bytes are left on s, so the owner may write
	// more.
	StreamWritable(s *Stream)
	// Closed reports the end of a stream, after which the handler must not use s. err is nil if both directions ended
	// normally, and otherwise a *StreamError or the connection's error. Closed is not called after Reset.
	Closed(s *Stream, err error)
	// Refused reports a request that the Conn itself reset, because the request was malformed or exceeded a limit. h
	// holds as much of the head as was parsed.
	Refused(id uint32, h *Head, err *StreamError)
}

// Config holds a connection's limits. Zero values select the defaults. Connections may share a Config.
type Config struct {
	Client       bool   // this side is the client
	Streams      uint32 // streams that the peer may open at the same time; default 100
	StreamWindow uint32 // size to which a stream's receive window grows from its initial 64 KiB; default 256 KiB
	ConnWindow   uint32 // the connection's receive window; default 8 MiB. Data on paused streams counts against it
	HeaderList   uint32 // decoded size of a header list, plus 32 bytes per field; default 64 KiB
	Fields       int    // number of fields in a header list; default 100
	Resets       int    // streams that may be reset for the peer's errors within 10 s; default 100
	// Control is how many frames without content, such as PING, the peer may send in a burst. The peer regains a tenth
	// of this allowance each second. The default is 1000.
	Control int
	Connect bool // support extended CONNECT (RFC 8441)
}

// ErrCode is an error code of RFC 9113, section 7.
type ErrCode uint32

const (
	NoError            ErrCode = 0x0
	ProtocolError      ErrCode = 0x1
	InternalError      ErrCode = 0x2
	FlowControlError   ErrCode = 0x3
	SettingsTimeout    ErrCode = 0x4
	StreamClosed       ErrCode = 0x5
	FrameSizeError     ErrCode = 0x6
	RefusedStream      ErrCode = 0x7
	Cancel             ErrCode = 0x8
	CompressionError   ErrCode = 0x9
	ConnectError       ErrCode = 0xa
	EnhanceYourCalm    ErrCode = 0xb
	InadequateSecurity ErrCode = 0xc
	HTTP11Required     ErrCode = 0xd
)

var codeNames = [...]string{"NO_ERROR", "PROTOCOL_ERROR", "INTERNAL_ERROR", "FLOW_CONTROL_ERROR", "SETTINGS_TIMEOUT",
	"STREAM_CLOSED", "FRAME_SIZE_ERROR", "REFUSED_STREAM", "CANCEL", "COMPRESSION_ERROR", "CONNECT_ERROR",
	"ENHANCE_YOUR_CALM", "INADEQUATE_SECURITY", "HTTP_1_1_REQUIRED"}

func (c ErrCode) String() string {
	if int(c) < len(codeNames) {
		return codeNames[c]
	}
	return fmt.Sprintf("error code 0x%x", uint32(c))
}

// StreamError is the reason why a stream ended early.
type StreamError struct {
	Code   ErrCode
	Remote bool // the peer reset the stream, or closed the connection before processing the stream
	// Unprocessed reports that the peer has not processed the request, so the request may be repeated.
	Unprocessed bool
	Goaway      bool // the peer sent a graceful GOAWAY whose last stream ID is below this stream's
	// ConnectionFault is set if the stream ended because the peer sent a GOAWAY with an error code. This stream may
	// have caused the error.
	ConnectionFault bool
	Reason          string
}

func (e *StreamError) Error() string {
	text := "reset stream"
	if e.Remote {
		text = "stream reset by peer"
	}
	if e.Reason == "" {
		return text + ": " + e.Code.String()
	}
	return text + ": " + e.Code.String() + ": " + e.Reason
}

// ConnError is the reason why a connection ended. The output already contains the GOAWAY, so the owner should write the
// output and then close the connection.
type ConnError struct {
	Code   ErrCode
	Reason string
}

func (e *ConnError) Error() string { return "connection error " + e.Code.String() + ": " + e.Reason }

// ErrNoStream reports that Open cannot open a stream now, because of the peer's limit or
// because either side is going away.
var ErrNoStream = errors.New("no stream available")

// Now is a reading of a monotonic clock. The caller may use any starting point, because only differences matter.
type Now = time.Duration
