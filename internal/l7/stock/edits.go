package stock

import (
	"errors"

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
			status, length := r.Status, r.Length
			err := f.Response(s, r)
			if r.Status != status && (r.Status == 204 || r.Status == 304) {
				r.Body = []byte{}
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

// moveHost makes Header.Set("Host", ...) work, although the host is not a part of the header.
func moveHost(r *l7.Request) {
	if host, isSet := r.Header.Lookup("host"); isSet {
		r.Host = host
		r.Header.Del("host")
	}
}
