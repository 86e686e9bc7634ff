package nethttp

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

// upload is the request body that a middleware reads. The proxy pushes chunks, whereas a middleware pulls them, so Read
// asks the current phase for each chunk. If the middleware has wrapped the body, a goroutine reads from the wrapper and
// passes the result to the backend.
type upload struct {
	call     *call
	wanted   chan struct{} // signals that Read needs more bytes
	input    chan piece    // carries one answer to each signal on the "wanted" channel
	output   chan piece    // carries what the wrapper returns; nil if the body is not wrapped
	bypassed atomic.Bool   // the backend gets the body directly

	mu     sync.Mutex // held during Read
	unread piece

	// Only the phases use the fields below.
	hasPrefix bool // the middleware read from the body before calling next()
	// prefix holds the bytes that were given to the middleware before it called next(). The RequestBody phase later
	// receives the same bytes, and removes them from this slice as they arrive.
	prefix   []byte
	isWhole  bool // the early read covered the whole body
	waits    bool // a signal on the "wanted" channel has not been answered yet
	ended    bool // the wrapper has returned io.EOF
	rejected bool // the wrapper has returned another error
	flow     outflow
}

// piece is the result of a read.
type piece struct {
	data []byte
	err  error
}

func newPiece(p []byte, end bool) piece {
	if end {
		return piece{bytes.Clone(p), io.EOF}
	}
	return piece{data: bytes.Clone(p)}
}

func (u *upload) open() io.ReadCloser {
	u.wanted, u.input = make(chan struct{}), make(chan piece, 1)
	return u
}

func (u *upload) Close() error { return nil }

func (u *upload) Read(p []byte) (int, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for len(u.unread.data) == 0 {
		if u.unread.err != nil {
			return 0, u.unread.err
		}
		u.unread = u.fetch()
	}
	n := copy(p, u.unread.data)
	u.unread.data = u.unread.data[n:]
	return n, nil
}

func (u *upload) fetch() piece {
	if u.bypassed.Load() && !isClosed(u.call.released) {
		return piece{err: u.call.fail(errReadsLate)}
	}
	select {
	case u.wanted <- struct{}{}:
	case <-u.call.released:
	}
	select {
	case p := <-u.input:
		return p
	case <-u.call.released:
		return piece{err: http.ErrBodyReadAfterClose}
	}
}

// givePrefix supplies the start of the body to a middleware that reads it before calling next().
func (u *upload) givePrefix(body []byte, complete bool) {
	p := newPiece(body, complete)
	u.hasPrefix, u.prefix, u.isWhole = true, p.data, complete
	u.input <- p
}

// passOn decides how the body reaches the backend: directly, or through the middleware's wrapper. r is the request that
// the middleware passed to next.
func (u *upload) passOn(s *l7.Session, r *http.Request) error {
	body := r.Body
	if body == nil {
		body = http.NoBody
	}
	switch {
	case u.wanted == nil:
		s.SkipBody()
		n, _ := io.ReadFull(body, make([]byte, 1))
		if n > 0 {
			return u.call.fail(errAddsUpload)
		}
	case body == io.ReadCloser(u):
		u.bypassed.Store(true)
		keepLength(s)
		if !u.hasPrefix {
			s.SkipBody()
		}
	default:
		if r.ContentLength == s.Request.Length && r.Header.Get("Content-Encoding") == s.Request.Header.Get("content-encoding") {
			u.flow.keepLength(s, s.Request.Length, errRequestLength)
		}
		u.output = make(chan piece)
		go u.readWrapper(body)
	}
	return nil
}

func (u *upload) readWrapper(body io.Reader) {
	defer u.call.recoverPanic()
	buffer := make([]byte, 16<<10)
	for {
		n, err := body.Read(buffer)
		select {
		case u.output <- piece{bytes.Clone(buffer[:n]), err}:
		case <-u.call.released:
			return
		}
		if err != nil {
			return
		}
	}
}

func (m *middleware) requestBody(s *l7.Session, p []byte, end bool) ([]byte, error) {
	c := *m.calls.Of(s)
	if c == nil || c.next.r == nil || c.upload.rejected || isClosed(c.released) && !s.FromBackend() {
		return nil, nil // discard the chunk: the response is already decided, and no backend needs the body
	}
	u := &c.upload
	known := min(len(p), len(u.prefix))
	if !bytes.Equal(p[:known], u.prefix[:known]) || end && known < len(u.prefix) || u.isWhole && known < len(p) {
		return nil, c.fail(errReadOtherBody)
	}
	u.prefix = u.prefix[known:]
	if u.output == nil {
		return p, c.err()
	}
	if isClosed(c.released) && !u.ended {
		// next() has returned before the upload ended. Fail the request, so that the backend does not mistake a partial
		// body for a complete one.
		return nil, c.fail(errUploadOutlasts)
	}
	produced, err := u.transform(s, newPiece(p[known:], end))
	if err != nil {
		return nil, err
	}
	produced, err = u.flow.pass(len(p), produced, end)
	if err != nil {
		return nil, c.fail(err)
	}
	return produced, nil
}

// transform feeds a piece to the middleware's body wrapper. It returns what the wrapper produces until the wrapper asks
// for the next piece, or ends.
func (u *upload) transform(s *l7.Session, p piece) (produced []byte, err error) {
	for given := false; !u.ended; {
		if u.waits {
			if given {
				break
			}
			u.input <- p
			u.waits, given = false, true
		}
		select {
		case <-u.wanted:
			u.waits = true
		case out := <-u.output:
			produced = append(produced, out.data...)
			u.ended = out.err == io.EOF
			if out.err != nil && !u.ended {
				u.rejected = true
				return nil, rejectedBody(out.err)
			}
			if len(produced) > maxBuffered {
				return nil, u.call.fail(errTooMuch)
			}
		case <-u.call.failed:
			return nil, u.call.failure
		case <-s.Context().Done():
			return nil, u.call.interrupted(s)
		}
	}
	return produced, nil
}

// rejectedBody converts an error from the middleware's body wrapper into the error that the client gets.
func rejectedBody(err error) error {
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return &l7.Error{Status: 413, Source: l7.FromClient, Reason: lb.BodyTooLarge, Err: err}
	}
	return &l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: err}
}
