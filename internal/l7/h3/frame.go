package h3

// frameType is the type of a frame (RFC 9114, section 7.2).
type frameType uint64

const (
	frameData        frameType = 0x0
	frameHeaders     frameType = 0x1
	frameCancelPush  frameType = 0x3
	frameSettings    frameType = 0x4
	framePushPromise frameType = 0x5
	frameGoaway      frameType = 0x7
	frameMaxPushID   frameType = 0xd

	// PRIORITY_UPDATE (RFC 9218, section 7.2).
	frameRequestPriority frameType = 0xf0700
	framePushPriority    frameType = 0xf0701
)

// assigned reports whether t is a known frame type. That includes the HTTP/2 types that HTTP/3 reserves. A known frame
// in the wrong place is an error, whereas unknown frames are skipped (RFC 9114, section 7.2.8).
func (t frameType) assigned() bool {
	return t <= 0x9 || t == frameMaxPushID || t == frameRequestPriority || t == framePushPriority
}

// frames splits a stream into frames. It delivers DATA payloads in pieces, collects the whole payload of other known
// frames, and skips unknown frames.
type frames struct {
	header    [16]byte // incomplete type and length
	headerLen int
	open      bool // a header was read, and its payload is not complete
	kind      frameType
	left      uint64 // payload bytes still to come
	payload   []byte // the payload so far, for a frame that is collected whole
	empty     int    // frames without content so far: unknown ones, and DATA of length 0
}

// next returns the first frame in p, and the bytes after it. The boolean result is false if more input is needed. A
// DATA frame may be returned in pieces. The payload is valid until the next call.
//
// The accept callback decides what to do with each type of frame. It returns the largest payload allowed, 0 to skip the
// frame, or an error to reject it.
func (f *frames) next(
	p []byte, accept func(frameType) (maxPayload uint64, err *Error),
) (kind frameType, payload, rest []byte, some bool, err *Error) {
	for len(p) > 0 || f.open && f.left == 0 {
		if !f.open {
			p = f.readHeader(p)
			if !f.open {
				return 0, nil, nil, false, nil
			}
			f.payload = nil
		}
		limit, err := accept(f.kind)
		switch {
		case err != nil:
			return 0, nil, nil, false, err
		case f.kind == frameData && f.left == 0:
			f.open = false
			f.empty++
			continue
		case f.kind == frameData && len(p) > 0:
			payload, rest = f.take(p)
			return f.kind, payload, rest, true, nil
		case limit == 0: // an unknown or ignored type
			p = f.skip(p)
			continue
		case uint64(len(f.payload))+f.left > limit:
			return 0, nil, nil, false, &Error{Code: ExcessiveLoad, Stream: f.kind == frameHeaders, Reason: "frame too long"}
		}
		payload, p = f.take(p)
		if f.payload != nil || f.open {
			f.payload = append(f.payload, payload...)
			payload = f.payload
		}
		if !f.open {
			return f.kind, payload, p, true, nil
		}
	}
	return 0, nil, nil, false, nil
}

// readHeader reads a frame's type and length, and returns the bytes after them.
func (f *frames) readHeader(p []byte) []byte {
	had := f.headerLen
	f.headerLen += copy(f.header[had:], p)
	kind, n := varint(f.header[:f.headerLen])
	if n == 0 {
		return nil
	}
	length, m := varint(f.header[n:f.headerLen])
	if m == 0 {
		return nil
	}
	f.open, f.kind, f.left, f.headerLen = true, frameType(kind), length, 0
	return p[n+m-had:]
}

// take returns the part of p that belongs to the current frame, and the rest.
func (f *frames) take(p []byte) (payload, rest []byte) {
	n := min(uint64(len(p)), f.left)
	f.left -= n
	f.open = f.left > 0
	return p[:n], p[n:]
}

// skipSize makes large unknown frames count more towards the flood limit. Every skipSize bytes that are skipped count
// as one frame without content. This is needed because HTTP/3 does not limit the size of a frame. The value is HTTP/2's
// default maximum frame size.
const skipSize = 16 << 10

// skip discards the part of p that belongs to the current frame, and returns the rest.
func (f *frames) skip(p []byte) []byte {
	before := f.left
	_, p = f.take(p)
	if !f.open {
		f.empty++
	}
	f.empty += int(before/skipSize - f.left/skipSize)
	return p
}

// partial reports whether the stream is inside a frame.
func (f *frames) partial() bool { return f.open || f.headerLen > 0 }

func appendFrame(b []byte, kind frameType, length int) []byte {
	return appendVarint(appendVarint(b, uint64(kind)), uint64(length))
}
