package h3

import (
	"encoding/binary"
	"io"

	"github.com/quic-go/qpack"

	"github.com/cirque-lb/lb/internal/l7/h2"
)

// Decoder decodes the header sections of requests. The streams of one loop can share it.
type Decoder struct {
	section *h2.Section
	qpack   *qpack.Decoder
}

// maxSection bounds the encoded size of a header section. The Config passed to NewDecoder bounds the decoded size.
const maxSection = 128 << 10

// NewDecoder returns a decoder that enforces the limits c.HeaderList and c.Fields.
func NewDecoder(c h2.Config) *Decoder {
	return &Decoder{section: h2.NewSection(c), qpack: qpack.NewDecoder()}
}

// decode decodes a section. It fails if either the QPACK encoding or the fields are invalid.
func (d *Decoder) decode(encoded []byte, trailers, end bool) (*h2.Head, *Error) {
	d.section.Begin(trailers)
	next := d.qpack.Decode(withoutBase(encoded))
	for more := true; more; {
		f, err := next()
		if err == io.EOF {
			break
		}
		if err != nil {
			return nil, connError(DecompressionFailed, err.Error())
		}
		more = d.section.Add(f.Name, f.Value)
	}
	head, err := d.section.End(end)
	if err != nil {
		return head, streamError(MessageError, err.Error())
	}
	return head, nil
}

// withoutBase sets the Delta Base field in a QPACK section's prefix to 0, because package qpack rejects other values.
// The field only matters for references to the dynamic table. A client that makes none may send any value (RFC 9204,
// section 4.5.1.2).
func withoutBase(section []byte) []byte {
	if len(section) < 2 || section[0] != 0 || section[1] == 0 || section[1]&0x80 != 0 {
		return section
	}
	fields := section[2:]
	if section[1] == 0x7f { // Delta Base is longer than one byte, so skip the rest of it too
		_, n := binary.Uvarint(fields)
		if n <= 0 {
			return section
		}
		fields = fields[n:]
	}
	return append([]byte{0, 0}, fields...)
}

// Clear forgets the last section. Call it before the decoder serves another stream.
func (d *Decoder) Clear() { d.section.Clear() }

// Cost returns the penalty for the last section if it was too large, expressed as a number of stream resets.
func (d *Decoder) Cost() int { return d.section.Cost() }

// Kind is the kind of an Event.
type Kind uint8

// The kinds of events.
const (
	None     Kind = iota // the input has no further event
	Head                 // the request begins
	Data                 // a piece of its body
	Trailers             // the body has ended
)

// Event is a part of a request.
type Event struct {
	Kind Kind
	Head *h2.Head // set for Head and Trailers; valid until the Decoder's next section
	Data []byte   // valid until the input changes
	End  bool     // nothing follows
}

// Request parses the stream of a request. The zero value is ready to use.
type Request struct {
	frames   frames
	state    requestState
	length   int64 // Content-Length, or -1
	received int64 // bytes of the body
}

type requestState uint8

const (
	awaitHead requestState = iota
	inBody
	afterTrailers // the trailers have arrived, or the stream has ended
)

// Buffered returns how many bytes of memory an incomplete header section occupies.
func (r *Request) Buffered() int { return cap(r.frames.payload) }

// Next returns the next event in p, and the rest of p. Call it again with the rest until the event's Kind is None. Set
// end if the stream ends after p. Next returns an error if the body's length differs from Content-Length.
func (r *Request) Next(d *Decoder, p []byte, end bool) (Event, []byte, error) {
	kind, payload, rest, some, err := r.frames.next(p, r.accept)
	end = end && len(rest) == 0
	var e Event
	if err == nil && some {
		e, err = r.event(d, kind, payload, end)
	}
	if err == nil && end {
		err = r.finish(&e)
	}
	if err != nil {
		return e, nil, err
	}
	return e, rest, nil
}

// accept checks the order of frames (RFC 9114, section 4.1).
func (r *Request) accept(kind frameType) (uint64, *Error) {
	switch {
	case kind == frameHeaders && r.state < afterTrailers:
		return maxSection, nil
	case kind == frameData && r.state == inBody:
		return 0, nil
	case kind.assigned():
		return 0, connError(FrameUnexpected, "frame type that is not permitted here")
	}
	return 0, nil
}

func (r *Request) event(d *Decoder, kind frameType, payload []byte, end bool) (Event, *Error) {
	switch {
	case kind == frameData:
		r.received += int64(len(payload))
		if r.length >= 0 && r.received > r.length {
			return Event{}, streamError(MessageError, "content exceeds its announced length")
		}
		return Event{Kind: Data, Data: payload}, nil
	case r.state == awaitHead:
		r.state = inBody
		head, err := d.decode(payload, false, end)
		if head != nil {
			r.length = head.Length
		}
		return Event{Kind: Head, Head: head}, err
	}
	r.state = afterTrailers
	if err := r.checkLength(); err != nil {
		return Event{}, err
	}
	head, err := d.decode(payload, true, true)
	if err == nil && head.TooLarge {
		err = streamError(ExcessiveLoad, "trailers too large")
	}
	return Event{Kind: Trailers, Head: head, End: true}, err
}

// finish handles the end of the stream. e is the event that Next is about to return. If the body ends here, finish sets
// e.End.
func (r *Request) finish(e *Event) *Error {
	switch {
	case r.frames.partial():
		return connError(FrameError, "stream ended inside a frame")
	case r.state == awaitHead:
		return streamError(RequestIncomplete, "stream ended without a request")
	case r.state == inBody:
		if e.Kind == None {
			e.Kind = Data
		}
		e.End = true
		r.state = afterTrailers
		return r.checkLength()
	}
	return nil
}

func (r *Request) checkLength() *Error {
	if r.length >= 0 && r.received != r.length {
		return streamError(MessageError, "content does not have its announced length")
	}
	return nil
}

// Empty returns the number of frames without content since the last call.
func (r *Request) Empty() int {
	n := r.frames.empty
	r.frames.empty = 0
	return n
}
