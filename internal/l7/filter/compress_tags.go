package filter

import (
	"hash/maphash"
	"strings"
	"sync/atomic"

	"github.com/cirque-lb/lb/l7"
)

// backendTags restores the backend's entity tags in conditional requests. Compression turns the backend's ETag "1" into
// the weak W/"1", which the client then sends in If-Match. A weak tag never satisfies If-Match (RFC 9110, section
// 13.1.1), so every update would get a 412 if the W/ were not removed.
//
// However, some backends send weak tags themselves and expect them in If-Match, as FHIR and OData specify. So the
// filter has to guess who added the W/. It keeps the W/ if a backend has recently sent this very tag, or if the route's
// backends have never sent a strong tag. A wrong guess can cause a 412, but never a lost update.
type backendTags struct {
	sentStrong, sentWeak atomic.Bool
	weak                 [1024]atomic.Uint32 // hashes of recent weak tags
}

var tagSeed = maphash.MakeSeed()

// entry returns the slot in b.weak for a weak tag, and the hash to store there.
func (b *backendTags) entry(tag string) (*atomic.Uint32, uint32) {
	hash := maphash.String(tagSeed, tag)
	return &b.weak[hash%uint64(len(b.weak))], uint32(hash>>32) | 1
}

// observe records the ETag of a response before compression. It writes only if something has changed, because all
// threads share this memory.
func (b *backendTags) observe(tag string) {
	sent := &b.sentStrong
	if strings.HasPrefix(tag, "W/") {
		sent = &b.sentWeak
		if e, hash := b.entry(tag); e.Load() != hash {
			e.Store(hash)
		}
	}
	if tag != "" && !sent.Load() {
		sent.Store(true)
	}
}

// isOwn reports whether the backend itself sent this tag as weak.
func (b *backendTags) isOwn(tag string) bool {
	e, hash := b.entry(tag)
	return e.Load() == hash || b.sentWeak.Load() && !b.sentStrong.Load()
}

// restore is the filter's Request phase. It restores the strong tags in the If-Match header and in WebDAV's "If" header
// (RFC 4918, section 10.4). In range requests it leaves the tags weak on purpose, so that the condition fails. Ranges
// are not compressed, so a client that resumes a compressed download would otherwise append uncompressed bytes to it.
func (b *backendTags) restore(s *l7.Session) (*l7.Response, error) {
	h := s.Request.Header
	for i := range h {
		if f := &h[i]; (isNamed(f, "if-match") || isNamed(f, "if")) && !h.Has("range") {
			f.Value = b.strengthen(f.Value)
		}
	}
	return nil, nil
}

// strengthen removes the W/ that the proxy has added to the tags in a value.
func (b *backendTags) strengthen(value string) string {
	var out strings.Builder
	for {
		before, rest, _ := strings.Cut(value, `"`)
		opaque, after, found := strings.Cut(rest, `"`)
		if !found {
			return out.String() + value
		}
		tag := `"` + opaque + `"`
		if plain, weak := strings.CutSuffix(before, "W/"); weak && !b.isOwn("W/"+tag) {
			before = plain
		}
		out.WriteString(before + tag)
		value = after
	}
}
