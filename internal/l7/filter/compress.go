package filter

import (
	"slices"
	"strings"
	"sync"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Compress responses for clients that accept it.
type compressSettings struct {
	// Encodings to offer, in order of preference. If the client likes several encodings equally, lbd uses the one that
	// is listed first.
	Encodings []string `yaml:"encodings" default:"zstd,br,gzip" one:"zstd|br|gzip" range:"1..3"`
	// Minimum response size. Smaller responses are not compressed.
	Min config.Bytes `yaml:"min" default:"1KiB" range:"0B..1GiB"`
	// Media types to compress, such as `text/*`. Default: text, JSON, JavaScript, XML, SVG, Wasm and uncompressed
	// fonts. Event streams are compressed only if `text/event-stream` itself is listed.
	Types []string `yaml:"types" range:"1..100"`
}

// compress compresses responses for clients that accept it:
//
//	compress: { encodings: [zstd, br, gzip], min: 1KiB, types: ["text/*", application/json] }
//
// The client's q-values select the encoding. In a tie, the encoding listed first wins. Responses without a
// Content-Length are flushed whenever the backend pauses, so that streams are not delayed. The filter skips responses
// that are small, already encoded, partial, of an unlisted type or marked no-transform.
//
// Each compression takes 1 to 2 MiB, so a route limits how many run at once (see maxStreams). Further responses are
// sent uncompressed, and counted as the event "busy".
//
// The filter appends the coding to a compressed response's ETag, and removes Accept-Ranges. It does the same for 304s
// and responses to HEAD, so that they match. A range request gets plain bytes.
//
// Do not compress pages that contain both secrets and text from the request (BREACH).
func compress(n config.Node) (l7.Filter, error) {
	var c compressSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	z := &compressor{min: int64(c.Min), types: defaultTypes}
	if c.Types != nil {
		z.types = nil
	}
	for _, t := range c.Types {
		media, sub, ok := strings.Cut(t, "/")
		if !ok || media == "" || media == "*" || sub == "" || strings.ContainsAny(t, " ;,") {
			return l7.Filter{}, n.Key("types").Errorf(`%q is not a media type: write "text/html" or "text/*"`, t)
		}
		z.types = append(z.types, strings.ToLower(t))
	}
	for i, name := range c.Encodings {
		for _, before := range c.Encodings[:i] {
			if before == name {
				return l7.Filter{}, n.Key("encodings").Errorf("%s is listed twice", name)
			}
		}
		z.codings = append(z.codings, newCoding(name))
	}
	return stock.Extend(l7.Filter{
		Name: "compress", AddsNoRights: true, Request: z.request, Response: z.response, ResponseBody: z.body, Log: z.release,
	}, stock.Extras{
		Compression: z, LogOnlyReleases: true,
		Movable: func(s *l7.Session) bool { return s.Response == nil && *z.heldTags.Of(s) == "" },
	}), nil
}

// defaultTypes are uncompressed formats that compress well.
var defaultTypes = []string{"text/*", "application/json", "application/javascript", "application/xml", "application/wasm",
	"application/ld+json", "application/manifest+json", "application/problem+json", "application/rss+xml", "application/atom+xml",
	"application/xhtml+xml", "image/svg+xml", "font/ttf", "font/otf"}

// maxStreams is a soft limit on how many responses a route compresses at once. Only clients with few compressions in
// progress may exceed it. See fairshare.Counter.
const maxStreams = 256

type compressor struct {
	min      int64
	types    []string
	codings  []*coding
	streams  l7.Local[*stream]
	owners   l7.Local[fairshare.Client]
	active   fairshare.Counter
	heldTags l7.Local[string] // the client's If-None-Match, if it names compressed copies
}

// response decides whether the body is compressed, and sets the fields that describe it.
func (z *compressor) response(s *l7.Session, r *l7.Response) error {
	if r.Status == 304 && z.confirmHeldCopy(s, r) {
		addVary(&r.Header, "Accept-Encoding")
		return nil
	}
	if !z.isCompressible(s.Request, r) {
		s.SkipBody()
		return nil
	}
	addVary(&r.Header, "Accept-Encoding")
	c := z.selectCoding(s.Request.Header)
	switch {
	case c == nil, r.Status == 206, r.Status == 304:
		s.SkipBody()
		return nil
	case s.Request.Method == "HEAD":
		c.describe(r)
		return nil
	}
	owner := z.owners.Of(s)
	*owner = stock.Of(s).ShareOwner()
	if !z.active.Acquire(*owner, maxStreams) {
		stock.Of(s).Count("compress", "busy")
		s.SkipBody()
		return nil
	}
	*z.streams.Of(s) = c.open(r.Length < 0 && r.Body == nil)
	c.describe(r)
	return nil
}

// isCompressible reports whether the resource qualifies for compression, whichever encodings this client accepts. For a
// 304 or a 206, it answers for the corresponding full response. So it ignores their length, and allows a 304 to lack a
// Content-Type.
func (z *compressor) isCompressible(req *l7.Request, r *l7.Response) bool {
	length := r.Length
	if r.Body != nil {
		length = int64(len(r.Body)) // a generated response
	}
	switch {
	case r.Status < 200 || r.Status == 204:
		return false
	case r.Status != 304 && r.Status != 206 && (length == 0 || length > 0 && length < z.min):
		return false
	case !z.hasType(r.Header.Get("content-type")) && (r.Status != 304 || r.Header.Has("content-type")):
		return false
	case noTransform(r.Header) || noTransform(req.Header):
		return false
	}
	for _, f := range r.Header {
		switch {
		case strings.EqualFold(f.Name, "content-encoding") && !strings.EqualFold(f.Value, "identity"):
			return false
		case strings.EqualFold(f.Name, "content-digest"), strings.EqualFold(f.Name, "repr-digest"),
			strings.EqualFold(f.Name, "digest"), strings.EqualFold(f.Name, "content-md5"):
			return false // compressing the body would invalidate this checksum
		}
	}
	return true
}

func (z *compressor) hasType(contentType string) bool {
	media, _, _ := strings.Cut(contentType, ";")
	media = strings.TrimSpace(media)
	// An event stream holds its compressor for hours: 1 000 of them took 146 MiB.
	if events := "text/event-stream"; httpfield.EqualFold(media, events) {
		return slices.Contains(z.types, events)
	}
	for _, t := range z.types {
		if all, ok := strings.CutSuffix(t, "*"); ok && len(media) > len(all) && httpfield.EqualFold(media[:len(all)], all) ||
			httpfield.EqualFold(media, t) {
			return true
		}
	}
	return false
}

// noTransform reports whether Cache-Control forbids changing the body (RFC 9111, sections 5.2.1.6 and 5.2.2.6).
func noTransform(h l7.Header) bool {
	for _, f := range h {
		if strings.EqualFold(f.Name, "cache-control") && hasToken(f.Value, "no-transform") {
			return true
		}
	}
	return false
}

// selectCoding returns the coding that the client prefers, or nil if the body stays
// uncompressed.
func (z *compressor) selectCoding(h l7.Header) *coding {
	var best *coding
	// A coding needs at least the q-value of "identity" (no compression). If the client does not list "identity", any
	// q-value above 0 will do.
	bestQ := max(1, stock.Quality(h, "identity"))
	for _, c := range z.codings {
		if q := stock.Quality(h, c.name); q > 0 && (best == nil && q >= bestQ || q > bestQ) {
			best, bestQ = c, q
		}
	}
	return best
}

func (z *compressor) body(s *l7.Session, p []byte, end bool) ([]byte, error) {
	st := *z.streams.Of(s)
	if st == nil {
		return p, nil
	}
	return st.compress(p, end)
}

// NeedsFlush implements stock.Compression.
func (z *compressor) NeedsFlush(s *l7.Session) bool {
	st := *z.streams.Of(s)
	return st != nil && st.needsFlush
}

func (z *compressor) release(s *l7.Session, _ error) {
	if st := z.streams.Of(s); *st != nil {
		(*st).release()
		*st = nil
		z.active.Release(*z.owners.Of(s))
	}
}

// coding is a content coding, such as gzip, together with its idle compressors, which are kept for reuse.
type coding struct {
	name       string
	newEncoder func() encoder
	streams    sync.Pool
}
