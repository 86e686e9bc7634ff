package filter

import (
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// request restores the backend's entity tags in conditions, including WebDAV's If (RFC 4918, section 10.4).
//
// A range request keeps its tags, so that they fail to match. It gets plain bytes, which a client must not append to a
// compressed download.
func (z *compressor) request(s *l7.Session) (*l7.Response, error) {
	req := s.Request
	if httpmsg.AskForPlainRange(req) {
		return nil, nil
	}
	for i := range req.Header {
		f := &req.Header[i]
		asksForChange := isNamed(f, "if-none-match")
		if !asksForChange && !isNamed(f, "if-match") && !isNamed(f, "if") {
			continue
		}
		sent := f.Value
		for _, c := range z.codings {
			// A cache in front of lbd lists all its copies. A 304 must not select one that its client cannot decode.
			if !asksForChange || stock.Quality(req.Header, c.name) > 0 {
				f.Value = httpfield.TagsWithoutCoding(f.Value, c.name)
			}
		}
		if asksForChange && f.Value != sent {
			*z.heldTags.Of(s) += sent
		}
	}
	if *z.heldTags.Of(s) != "" {
		restoreDate(req)
	}
	return nil, nil
}

// A response with Last-Modified and no ETag may be resumed by its date, which would join compressed and plain bytes. Any
// tag forbids that (RFC 9110, section 13.1.5), so such a response gets a weak one that holds the date.
const (
	dateTagLayout = `W/"modified~20060102T150405"`
	dateLayout    = "Mon, 02 Jan 2006 15:04:05 GMT"
)

// tagOf returns the backend's tag, or else one for its date, or "".
func tagOf(r *l7.Response) string {
	tag, date := r.Header.Get("etag"), r.Header.Get("last-modified")
	if tag != "" || date == "" {
		return tag
	}
	modified, err := time.Parse(dateLayout, date)
	if err != nil {
		return ""
	}
	return modified.Format(dateTagLayout)
}

// restoreDate turns a tag that tagOf has made up into the condition that the backend knows.
func restoreDate(req *l7.Request) {
	if modified, err := time.Parse(dateTagLayout, req.Header.Get("if-none-match")); err == nil {
		req.Header.Del("if-none-match")
		req.Header.Set("If-Modified-Since", modified.Format(dateLayout))
	}
}

// confirmHeldCopy gives a 304 the tag of the compressed copy that the client holds, and reports whether there is one.
func (z *compressor) confirmHeldCopy(s *l7.Session, r *l7.Response) bool {
	held, opaque := *z.heldTags.Of(s), strings.TrimPrefix(tagOf(r), "W/")
	if held == "" || opaque == "" {
		return false
	}
	for _, c := range z.codings {
		tag := httpfield.TagWithCoding(opaque, c.name)
		before, _, found := strings.Cut(held, tag)
		if !found || stock.Quality(s.Request.Header, c.name) <= 0 {
			continue
		}
		if strings.HasSuffix(before, "W/") {
			tag = "W/" + tag
		}
		r.Header.Set("ETag", tag)
		return true
	}
	return false
}

// describe sets the fields of a response that is compressed with c.
func (c *coding) describe(r *l7.Response) {
	r.Header.Set("Content-Encoding", c.name)
	if tag := tagOf(r); tag != "" {
		r.Header.Set("ETag", httpfield.TagWithCoding(tag, c.name))
	}
}
