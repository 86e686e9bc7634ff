package engine

import (
	"net/netip"

	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/internal/httpfield"
	"github.com/cirque-lb/lb/l7/internal/httpmsg"
)

// BuildUpstreamRequest sets the head that the backend gets. It rebuilds the fields that
// describe the client and its connection, because a client can send any value in them.
func (x *Exchange) BuildUpstreamRequest() {
	in, out := x.Session.Request, &x.UpstreamRequest
	header := out.Header[:0]
	*out = *in
	if x.kind == KindFetch || x.kind == KindMirror || x.kind == KindPeer { // its head is complete
		out.Header = append(header, in.Header...)
		return
	}
	if l := x.Thread.ListenerOf(x.View.Snapshot, in.Listener); l != nil && l.Config.Normalize {
		out.Target = l7.Normal(in.Target)
	}
	out.Host = in.HostOrLocal()
	if x.filtersRequestBody() && !(x.RequestComplete && in.Length == 0) {
		out.Length = -1
	}
	var f httpmsg.ForwardedFields
	header = f.Separate(header, &x.Session, &x.Route.Route, x.View.Trusted)
	header, x.forwardedText = f.AppendTo(header, x.forwardedText, in, x.View.Config.ProxyHeaders.Forwarded)
	if x.View.Via != nil {
		header = append(header, l7.Field{Name: "Via", Value: x.View.Via.Of(in.Version)})
	}
	out.Header = append(header, x.trustedFields...)
}

// Trusts reports whether addr is a trusted proxy.
func (v *View) Trusts(addr netip.Addr) bool { return v.Trusted.Contains(addr) }

// Backends trust some request fields because only a proxy should set them, such as the
// name of the user or the address of the client. So the proxy removes them from the
// requests of clients.

// withoutIdentity removes the identity fields that a client sent, in place.
func (x *Exchange) withoutIdentity(h l7.Header) l7.Header {
	for _, name := range x.Route.Identity {
		if !x.chain.checksAuthorization || !httpfield.EqualFold(name, "authorization") {
			h = httpfield.Without(h, name)
		}
	}
	return h
}

// withoutForgedTrailers removes the fields from a request's trailers that are removed
// from its head. Some backends merge both.
func (x *Exchange) withoutForgedTrailers(h l7.Header) l7.Header {
	if x.Route != nil {
		h = x.withoutIdentity(h)
	}
	return httpmsg.WithoutForgedTrailers(h, x.Session.Request, x.View.Trusted)
}
