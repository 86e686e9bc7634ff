package cache

import (
	"github.com/cirque-lb/lb/internal/l7/cachestore"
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
func (r *Reader) sendFile(part cachestore.Slice, n int) bool {
	b := &r.Body
	if b.length < sendFileFrom || n < sendFilePiece || !r.x.CanSendFile(n) {
		return false
	}
	fd, offset := part.File()
	sent := r.x.SendFile(fd, offset, n)
	b.offset += int64(sent)
	return sent > 0 || b.paused
}
