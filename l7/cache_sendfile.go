package l7

import (
	"github.com/cirque-lb/lb/l7/h1"
	"github.com/cirque-lb/lb/l7/internal/cachestore"
	"github.com/cirque-lb/lb/l7/internal/loop"
)

// Stored bodies go to clients of HTTP/1 without TLS by sendfile, which copies nothing. The store
// then replaces the pages before it uses them again. This costs more than it saves for a short
// body, and for a response that is requested once. So the clients that a fetch serves get copies.
const (
	sendFileFrom  = 256 << 10 // size of the body
	sendFilePiece = 16 << 10
)

// sendFile sends the first n bytes of part, or those that the kernel accepts now. It reports false
// if they have to be copied.
func (r *cacheReader) sendFile(part cachestore.Slice, n int) bool {
	x, b := r.x, &r.body
	if b.length < sendFileFrom || n < sendFilePiece || x.suspended || x.headDelayed || x.filtersResponseBody() {
		return false
	}
	s, ok := x.downstream.(*serverH1)
	if !ok || s.req.noBody || s.req.framing != h1.Length || s.req.bodyLeft < int64(n) {
		return false
	}
	conn, ok := s.transport.(*loop.Conn)
	if !ok {
		return false
	}
	fd, offset := part.File()
	sent := int64(conn.SendFile(fd, offset, n))
	b.offset += sent
	s.req.bodyLeft -= sent
	x.bytesOut += sent
	if sent > 0 {
		x.restartTimer()
	}
	if conn.Blocked() {
		x.responsePaused = true
		r.pauseBody()
	}
	return sent > 0 || b.paused
}
