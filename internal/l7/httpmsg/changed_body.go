package httpmsg

import (
	"strings"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// DescribeChanged corrects the fields of a response whose body a filter changes. The ETag
// becomes weak, because a compressor's output may differ each time. Revalidation still
// works, because backends compare If-None-Match weakly.
func DescribeChanged(res *l7.Response) {
	res.Length = -1
	res.Header.Del("accept-ranges")
	res.Header = httpfield.WithoutDigests(res.Header)
	weakenETag(res.Header)
}

// weakenETag marks a strong ETag as weak (RFC 9110, section 8.8.1).
func weakenETag(h l7.Header) {
	for i := range h {
		if httpfield.EqualFold(h[i].Name, "etag") && strings.HasPrefix(h[i].Value, `"`) {
			h[i].Value = "W/" + h[i].Value
		}
	}
}

// HasWeakCopy reports whether the client has cached the weak form of a 304 response's ETag, for example W/"abc" for
// "abc". That means that a filter changed the body. The 304 itself often does not show this, because it lacks the
// Content-Type by which filters choose.
func HasWeakCopy(req *l7.Request, res *l7.Response) bool {
	tag := res.Header.Get("etag")
	if !strings.HasPrefix(tag, `"`) {
		return false
	}
	weak := false
	for _, f := range req.Header {
		if !httpfield.EqualFold(f.Name, "if-none-match") {
			continue
		}
		for rest := f.Value; ; {
			before, after, found := strings.Cut(rest, tag)
			if !found {
				break
			}
			if !strings.HasSuffix(before, "W/") {
				return false
			}
			weak, rest = true, after
		}
	}
	return weak
}
