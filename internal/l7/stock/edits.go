package stock

import (
	"errors"
	"slices"
	"strings"
	"unsafe"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// Authors bring habits from httputil.ReverseProxy and Pingora. Each such edit either works or fails with a message.

var (
	errScheme         = errors.New("changing Request.Scheme has no effect; set Backend.ServerName or the pool's tls")
	errRequestBody    = errors.New("only an Upstream phase can set Request.Body")
	errResponseLength = errors.New("changing Response.Length does not change the body; set Response.Body, or add a ResponseBody phase")
)

// WithCheckedEdits wraps a program's filter, so that none of its edits is ignored.
func WithCheckedEdits(f l7.Filter) l7.Filter {
	out := f
	if f.Request != nil {
		out.Request = func(s *l7.Session) (*l7.Response, error) {
			res, err := f.Request(s)
			if err == nil && s.Request.Body != nil {
				return nil, errRequestBody
			}
			moveHost(s.Request)
			return res, err
		}
	}
	if f.Upstream != nil {
		out.Upstream = func(s *l7.Session, r *l7.Request) error {
			scheme := r.Scheme
			err := f.Upstream(s, r)
			if err == nil && r.Scheme != scheme {
				return errScheme
			}
			moveHost(r)
			return err
		}
	}
	if f.Response != nil {
		out.Response = func(s *l7.Session, r *l7.Response) error {
			var memory [32]l7.Field
			status, length, hadBody, fields := r.Status, r.Length, r.Body != nil, append(memory[:0], r.Header...)
			err := f.Response(s, r)
			if (r.Status != status || r.Body != nil) && (r.Status == 204 || r.Status == 304) {
				r.Body = []byte{}
			}
			if r.Body != nil && !hadBody {
				describeReplaced(r, fields)
			}
			keepsBody := r.Body == nil && f.ResponseBody == nil
			if err == nil && keepsBody && r.Length != length && r.Length >= 0 {
				return errResponseLength
			}
			return err
		}
	}
	return out
}

// describeReplaced removes those of the old fields that describe the body which a filter has replaced. It compares the
// addresses of values, because the filter may have set the same value again, such as gzip.
func describeReplaced(res *l7.Response, old l7.Header) {
	res.Length = -1
	res.Header = slices.DeleteFunc(slices.Clone(res.Header), func(f l7.Field) bool {
		isSame := func(o l7.Field) bool { return o == f && unsafe.StringData(o.Value) == unsafe.StringData(f.Value) }
		return describesBody(f, res.Status) && slices.ContainsFunc(old, isSame)
	})
	if res.Status == 206 && !res.Header.Has("content-range") && !isMultipart(res.Header.Get("content-type")) {
		res.Status = 200
	}
}

func describesBody(f l7.Field, status int) bool {
	switch strings.ToLower(f.Name) {
	case "accept-ranges", "content-encoding", "content-range":
		return true
	case "etag", "last-modified":
		return status != 304 // there they describe the client's copy (RFC 9110, section 15.4.5)
	case "content-type":
		return isMultipart(f.Value)
	}
	return len(httpfield.WithoutDigests(l7.Header{f})) == 0
}

func isMultipart(contentType string) bool {
	return strings.HasPrefix(contentType, "multipart/byteranges")
}

// moveHost makes Header.Set("Host", ...) work, although the host is not a part of the header.
func moveHost(r *l7.Request) {
	if host, isSet := r.Header.Lookup("host"); isSet {
		r.Host, r.Header = host, slices.Clone(r.Header) // the array may be the filter's own
		r.Header.Del("host")
	}
}
