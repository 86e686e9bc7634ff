package h3

import (
	"github.com/quic-go/qpack"

	"github.com/cirque-lb/lb/internal/l7/h2"
)

// Encoder writes the frames of responses. The streams of one loop can share it.
type Encoder struct {
	qpack   *qpack.Encoder
	section []byte
}

// NewEncoder returns an Encoder.
func NewEncoder() *Encoder {
	e := &Encoder{}
	e.qpack = qpack.NewEncoder((*sectionWriter)(e))
	return e
}

// sectionWriter adapts an Encoder to be the io.Writer for its own qpack.Encoder.
type sectionWriter Encoder

func (w *sectionWriter) Write(p []byte) (int, error) {
	w.section = append(w.section, p...)
	return len(p), nil
}

// Begin starts a header or trailer section.
func (e *Encoder) Begin() { e.section = e.section[:0] }

// Field adds a field to the section. Its name may have any case.
func (e *Encoder) Field(name, value string) {
	_ = e.qpack.WriteField(qpack.HeaderField{Name: h2.LowerName(name), Value: value}) // sectionWriter returns no error
}

// AppendSection ends the section, and appends its HEADERS frame to b.
func (e *Encoder) AppendSection(b []byte) []byte {
	_ = e.qpack.Close() // it always returns nil
	if len(e.section) == 0 {
		e.section = append(e.section, 0, 0) // the prefix of a section without fields
	}
	return append(appendFrame(b, frameHeaders, len(e.section)), e.section...)
}

// AppendData appends the header of a DATA frame with n bytes, which must follow.
func AppendData(b []byte, n int) []byte { return appendFrame(b, frameData, n) }

// DataJoiner puts consecutive small pieces of a body into one DATA frame, as long as that frame is still unsent. After
// writing any other frame, reset the DataJoiner to its zero value, so that the next piece starts a new frame.
type DataJoiner struct{ length int } // length is the size of the last frame, or 0 if that frame cannot grow

// These are the largest lengths that fit in one byte and in two (RFC 9000, section 16).
const (
	maxShort  = 1<<6 - 1
	maxJoined = 1<<14 - 1
)

// AppendHeader writes the DATA framing for the next n body bytes. n must be positive. The caller then appends those
// bytes to the result.
//
// The slice "unsent" is earlier output that is still waiting to be sent. It must begin at a frame boundary. If its last
// frame can grow by n bytes, AppendHeader updates that frame's length in place. Otherwise it appends a new frame header
// to b.
func (j *DataJoiner) AppendHeader(b, unsent []byte, n int) []byte {
	if j.length == 0 || len(unsent) == 0 || j.length+n > maxJoined {
		j.length = n
		return AppendData(b, n)
	}
	payload := len(unsent) - j.length
	lengthAt := payload - 1
	if j.length > maxShort {
		lengthAt--
	} else if j.length+n > maxShort {
		// The frame's length field grows from one byte to two, so the payload must move one byte to the right. The last
		// payload byte then no longer fits in unsent, and goes to b.
		b = append(b, unsent[len(unsent)-1])
		copy(unsent[payload+1:], unsent[payload:])
	}
	j.length += n
	_ = appendVarint(unsent[:lengthAt], uint64(j.length))
	return b
}
