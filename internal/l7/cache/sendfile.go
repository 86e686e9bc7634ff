package cache

import (
	"github.com/cirque-lb/lb/internal/l7/cachestore"
)

// Stored bodies are sent to plaintext HTTP/1 clients with sendfile, which avoids a copy. But the store must then
// replace those memory pages before it reuses them. For a short body, or a response that is requested only once, that
// costs more than the copy. So sendfile is not used for short bodies, or while a response is still being fetched.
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
