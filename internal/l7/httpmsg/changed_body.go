package httpmsg

import (
	"strings"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// DescribeChanged updates a response's header when a filter changes the body. It makes the ETag weak, because a
// filter's output may differ each time. Revalidation still works, because backends compare If-None-Match weakly.
func DescribeChanged(res *l7.Response) {
	DescribeCompressed(res)
	weakenETag(res.Header)
}

// DescribeCompressed is DescribeChanged for a response whose ETag already names its coding.
func DescribeCompressed(res *l7.Response) {
	res.Length = -1
	res.Header.Del("accept-ranges")
	res.Header = httpfield.WithoutDigests(res.Header)
}

// AskForPlainRange reports whether req is a range request, and if so makes it accept no content coding. Clients such as
// wget accept gzip, and still count plain bytes in their ranges.
func AskForPlainRange(req *l7.Request) bool {
	if !req.Header.Has("range") {
		return false
	}
	if req.Header.Has("accept-encoding") {
		req.Header.Set("Accept-Encoding", "identity")
	}
	return true
}

// weakenETag marks a strong ETag as weak (RFC 9110, section 8.8.1).
func weakenETag(h l7.Header) {
	for i := range h {
		if httpfield.EqualFold(h[i].Name, "etag") && strings.HasPrefix(h[i].Value, `"`) {
			h[i].Value = "W/" + h[i].Value
		}
	}
}

// HasWeakCopy reports whether the request's If-None-Match has only the weak form of the response's ETag, such as
// W/"abc" for "abc".
//
// A filter that changes a body makes its ETag weak. So a weak tag shows that the client has cached a changed body. For
// a 304 this is often the only clue, because filters go by Content-Type, and a 304 usually has none.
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
