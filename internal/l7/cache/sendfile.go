package cache

import (
	"github.com/cirque-lb/lb/internal/l7/cachestore"
)

// Stored bodies are sent to plaintext HTTP/1 clients with sendfile, which avoids a copy. The store must then replace
// those memory pages before it reuses them. That costs more than it saves for a short body, or for a response that is
// requested only once. So clients that read along with a fetch get copies.
const (
	sendFileFrom  = 256 << 10 // minimum body size in bytes
	sendFilePiece = 16 << 10
)

// sendFile sends the first n bytes of part with sendfile, or as many as the kernel accepts now. It reports false if the
// caller has to copy the bytes instead.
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
