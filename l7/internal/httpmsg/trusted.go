package httpmsg

import (
	"net/netip"

	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/httpfield"
	"github.com/cirque-lb/lb/l7/internal/trust"
)

// Separate appends the fields of a request that a backend may get to header, and stores in f those that
// the proxy rebuilds. Only trusted proxies may send fields that describe the client.
func (f *ForwardedFields) Separate(header l7.Header, s *l7.Session, r *l7.Route, proxies *trust.Proxies) l7.Header {
	in := s.Request
	trusted := proxies.Contains(in.Client.Addr())
	for i := range in.Header {
		switch name := in.Header[i].Name; {
		case !httpfield.IsForwarded(name) && !httpfield.IsFromProxy(name), r.SetsIdentity(name):
			header = append(header, in.Header[i])
		case !trusted || !httpfield.IsPlainName(name):
		case IsRebuiltField(name):
			f.Add(&in.Header[i])
		default:
			header = append(header, in.Header[i])
		}
	}
	if trusted && proxies.HasHeader() {
		f.SetClient(s.Client(), in)
	}
	return header
}

// WithoutForgedTrailers removes the fields that only a proxy may set from the trailers of a request, in place.
func WithoutForgedTrailers(h l7.Header, in *l7.Request, proxies *trust.Proxies) l7.Header {
	h = proxies.WithoutForged(netip.Addr{}, h)
	trusted := proxies.Contains(in.Client.Addr())
	kept := h[:0]
	for _, f := range h {
		if !httpfield.IsForwarded(f.Name) && (trusted || !httpfield.IsFromProxy(f.Name)) {
			kept = append(kept, f)
		}
	}
	return kept
}
