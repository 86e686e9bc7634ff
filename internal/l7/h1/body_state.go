package h1

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
)

// BodyState records the parser's position in a body, so that another process can continue. Its JSON form is a contract
// between releases. The zero value is a message without a body.
type BodyState struct {
	Framing  string `json:"framing,omitempty"` // "length", "chunked" or "close"
	Response bool   `json:"response,omitempty"`
	Done     bool   `json:"done,omitempty"`
	// Remaining is the number of bytes left in the body or the current chunk. While a chunk size is being parsed, it
	// holds the value of the digits read so far.
	Remaining int64 `json:"remaining,omitempty"`

	// For chunked bodies.
	Step     string `json:"step,omitempty"`     // the next element, one of stepNames
	Digits   int    `json:"digits,omitempty"`   // digits of the chunk size read so far
	Waste    int64  `json:"waste,omitempty"`    // framing bytes beyond each chunk's allowance; see maxWaste
	Trailers []byte `json:"trailers,omitempty"` // the trailer section so far
}

var (
	framingNames = []string{None: "", Length: "length", Chunked: "chunked", UntilClose: "close"}
	stepNames    = []string{chunkSize: "size", chunkPad: "blanks", chunkExt: "extension", chunkLineEnd: "size_lf",
		chunkData: "data", chunkDataCR: "data_cr", chunkDataLF: "data_lf", trailerSection: "trailers"}
)

// Export returns the parser's position in the body, without changing b. Do not call it after a parse error.
func (b *Body) Export() BodyState {
	if b.framing == None {
		return BodyState{}
	}
	s := BodyState{Framing: framingNames[b.framing], Response: b.response, Done: b.done, Remaining: max(0, b.remaining)}
	if b.framing == Chunked {
		trailers := b.trailerBuffer
		if b.done {
			// Cut off anything after the trailers, because it belongs to the next message.
			trailers = trailers[:min(b.section.line, len(trailers))]
		}
		s.Step, s.Digits, s.Waste, s.Trailers = stepNames[b.step], b.digits, b.waste, append([]byte(nil), trailers...)
	}
	return s
}

// StateBytes returns an upper bound on the length of the trailers in Export's result.
func (b *Body) StateBytes() int { return len(b.trailerBuffer) }

// Import restores an exported state, so that parsing can continue. s must have passed Check. Trailers that were
// complete before the export are accepted even if they exceed the given limits.
func (b *Body) Import(s *BodyState, limits *Limits) {
	b.Reset(Framing(slices.Index(framingNames, s.Framing)), s.Remaining, limits)
	b.response, b.done = s.Response, b.done || s.Done
	if b.framing != Chunked {
		return
	}
	b.step, b.remaining, b.digits, b.waste = step(slices.Index(stepNames, s.Step)), s.Remaining, s.Digits, s.Waste
	b.trailerBuffer = append(b.trailerBuffer, s.Trailers...)
	if b.done {
		// Parse complete trailers now. Incomplete trailers are left to Next, which parses them from the start.
		b.limits.Fields = math.MaxInt
		_, _ = b.trailerFields() // cannot fail: Check has already parsed these trailers
	}
}

// Check returns an error unless Import can continue the body. The error never quotes text from the peer.
func (s *BodyState) Check() error {
	var err error
	switch framing := slices.Index(framingNames, s.Framing); {
	case framing < 0:
		err = errors.New("unknown framing")
	case Framing(framing) == Chunked:
		err = s.checkChunked()
	case s.Step != "" || s.Digits != 0 || s.Waste != 0 || len(s.Trailers) > 0:
		err = errors.New("step, digits, waste and trailers need the framing chunked")
	case s.Remaining < 0 || (s.Remaining > 0) != (Framing(framing) == Length && !s.Done):
		err = fmt.Errorf("%d remaining bytes contradict framing or done", s.Remaining)
	}
	if err != nil {
		return fmt.Errorf("state of an HTTP/1 body: %w", err)
	}
	return nil
}

func (s *BodyState) checkChunked() error {
	i := slices.Index(stepNames, s.Step)
	at := step(i)
	switch {
	case i < 0:
		return errors.New("unknown step")
	case s.Digits < 0 || s.Digits > maxWaste || s.Digits > 15 && !s.Response || s.Digits == 0 && at != chunkSize:
		return fmt.Errorf("no chunk size has %d digits", s.Digits)
	case s.Remaining>>(4*min(s.Digits, 15)) != 0:
		return fmt.Errorf("%d remaining bytes do not fit in %d digits", s.Remaining, s.Digits)
	case at == chunkData && s.Remaining == 0, at > chunkData && s.Remaining != 0:
		return fmt.Errorf("%d remaining bytes contradict the step %s", s.Remaining, s.Step)
	case s.Waste < 0 || s.Waste > math.MaxInt64/2:
		return fmt.Errorf("waste of %d bytes is out of range", s.Waste)
	case at == chunkPad && !s.Response:
		return errors.New("the step blanks needs a response")
	case at != trailerSection && (s.Done || len(s.Trailers) > 0):
		return errors.New("done and trailers need the step trailers")
	case len(s.Trailers) == 0:
		return nil
	}
	b := Body{response: s.Response, trailerBuffer: bytes.Clone(s.Trailers), limits: Limits{Fields: math.MaxInt}}
	ev, err := b.trailerFields()
	if err != nil || s.Done != (ev == endOfSection) || s.Done && b.section.line != len(s.Trailers) {
		return errors.New("trailers are malformed or contradict done")
	}
	return nil
}
