package h3

import "github.com/cirque-lb/lb/internal/l7/h2"

// Identifiers of settings (RFC 9114, section 7.2.4.1).
const (
	settingMaxFieldSection uint64 = 0x6
	settingConnect         uint64 = 0x8 // RFC 9220
)

// maxControlFrame bounds the length of SETTINGS and PRIORITY_UPDATE.
const maxControlFrame = 1 << 10

// Control parses a client's control stream, after the stream type. The zero value is ready to use.
type Control struct {
	// OnPriority, if not nil, receives each valid PRIORITY_UPDATE. The frame may name a stream that is not open.
	OnPriority func(streamID uint64, signal h2.Priority)

	frames   frames
	received bool // the client's SETTINGS have arrived
}

// Receive parses p, which is the next part of the stream.
func (c *Control) Receive(p []byte) error {
	for {
		kind, payload, rest, some, err := c.frames.next(p, c.accept)
		switch {
		case err != nil:
		case !some:
			return nil
		case kind == frameSettings:
			c.received = true
			err = checkSettings(payload)
		default: // PRIORITY_UPDATE, the only other type that Control.accept lets through
			err = c.priorityUpdate(payload)
		}
		if err != nil {
			return err
		}
		p = rest
	}
}

func (c *Control) priorityUpdate(p []byte) *Error {
	c.frames.empty++
	id, n := varint(p)
	switch {
	case n == 0:
		return connError(FrameError, "PRIORITY_UPDATE without a stream ID")
	case id%4 != 0:
		return connError(IDError, "PRIORITY_UPDATE for a stream that carries no request")
	}
	if signal, valid := h2.ParsePriority(string(p[n:])); valid && c.OnPriority != nil {
		c.OnPriority(id, signal)
	}
	return nil
}

func (c *Control) accept(kind frameType) (uint64, *Error) {
	switch {
	case kind == frameSettings && !c.received:
		return maxControlFrame, nil
	case !c.received:
		return 0, connError(MissingSettings, "the control stream does not begin with SETTINGS")
	case kind == frameGoaway || kind == frameMaxPushID: // both only concern server push, which is not used
		return 0, nil
	case kind == frameRequestPriority:
		return maxControlFrame, nil
	case kind == framePushPriority:
		return 0, connError(IDError, "PRIORITY_UPDATE for a push without a promise")
	case kind == frameCancelPush:
		return 0, connError(IDError, "CANCEL_PUSH without a promise") // RFC 9114, section 7.2.3
	case kind.assigned():
		return 0, connError(FrameUnexpected, "frame type that is not permitted here")
	}
	return 0, nil
}

// Empty returns the number of frames without content since the last call.
func (c *Control) Empty() int {
	n := c.frames.empty
	c.frames.empty = 0
	return n
}

// checkSettings validates a client's SETTINGS. None of them changes what the server sends.
func checkSettings(p []byte) *Error {
	seen := map[uint64]bool{}
	for len(p) > 0 {
		id, n := varint(p)
		value, m := varint(p[n:])
		switch {
		case n == 0 || m == 0:
			return connError(FrameError, "incomplete setting")
		case seen[id]:
			return connError(SettingsError, "setting twice")
		case id == 0 || id >= 0x2 && id <= 0x5:
			return connError(SettingsError, "setting of HTTP/2")
		case id == settingConnect && value > 1:
			return connError(SettingsError, "invalid value of a setting")
		}
		seen[id] = true
		p = p[n+m:]
	}
	return nil
}

// AppendControl appends the beginning of a server's control stream: its type and SETTINGS. The QPACK settings keep
// their default, which is no dynamic table. If connect is set, it announces support for extended CONNECT.
func AppendControl(b []byte, maxFieldSection uint64, connect bool) []byte {
	var settings []byte
	settings = appendVarint(appendVarint(settings, settingMaxFieldSection), maxFieldSection)
	if connect {
		settings = appendVarint(appendVarint(settings, settingConnect), 1)
	}
	b = appendVarint(b, ControlStream)
	b = appendFrame(b, frameSettings, len(settings))
	return append(b, settings...)
}

// MaxStreamID is the stream ID sent in the first of two GOAWAY frames. It announces the end of the connection without
// excluding any request (RFC 9114, section 5.2).
const MaxStreamID uint64 = 1<<62 - 4

// AppendGoaway appends a GOAWAY frame: requests on streams from this ID on are not processed.
func AppendGoaway(b []byte, id uint64) []byte {
	payload := appendVarint(nil, id)
	return append(appendFrame(b, frameGoaway, len(payload)), payload...)
}

// AppendReserved appends an empty frame of a reserved type, which the peer ignores (RFC 9114,
// section 7.2.8).
func AppendReserved(b []byte) []byte { return appendFrame(b, 0x21, 0) }

// CheckEncoderStream checks the instructions from a client's QPACK encoder. Without a dynamic table, the only valid one
// sets the capacity to 0 (RFC 9204, section 4.3.1).
func CheckEncoderStream(p []byte) error {
	for _, b := range p {
		if b != 0x20 {
			return connError(EncoderStreamError, "the dynamic table has no capacity")
		}
	}
	return nil
}

// Cancellations validates a client's QPACK decoder stream. The server uses no dynamic table, so the only valid
// instruction is Stream Cancellation (RFC 9204, section 4.4). The zero value is ready to use.
type Cancellations struct {
	continued int // bytes read so far of a multi-byte stream ID; 0 at the start of an instruction
}

// Receive checks p, which is the next part of the stream, and returns the number of its instructions.
func (c *Cancellations) Receive(p []byte) (n int, err error) {
	const maxContinued = 9 // 7 bits each
	for _, b := range p {
		switch {
		case c.continued > maxContinued:
			return n, connError(DecoderStreamError, "stream ID too long")
		case c.continued > 0 && b&0x80 != 0:
			c.continued++
		case c.continued > 0:
			c.continued = 0
		case b&0xc0 != 0x40:
			return n, connError(DecoderStreamError, "acknowledgement without a dynamic table")
		case b == 0x7f:
			c.continued = 1
			n++
		default:
			n++
		}
	}
	return n, nil
}
