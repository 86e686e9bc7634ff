package l7

import (
	"net/netip"
	"slices"
)

// buildUpstreamRequest sets the head that the backend gets. It rebuilds the fields that
// describe the client and its connection, because a client can send any value in them.
func (x *exchange) buildUpstreamRequest() {
	in, out := x.session.Request, &x.upstreamRequest
	header := out.Header[:0]
	*out = *in
	if x.kind == kindFetch || x.kind == kindMirror || x.kind == kindPeer { // its head is complete
		out.Header = append(header, in.Header...)
		return
	}
	if l := x.thread.listenerOf(x.view.Snapshot, in.Listener); l != nil && l.config.Normalize {
		out.Target = Normal(in.Target)
	}
	out.Host = in.HostOrLocal()
	if x.filtersRequestBody() && !(x.requestComplete && in.Length == 0) {
		out.Length = -1
	}
	var f forwardedFields
	trusted := x.view.trusts(in.Client.Addr())
	for i := range in.Header {
		switch name := in.Header[i].Name; {
		case !isForwardedField(name) && !isProxyField(name), x.route.setsIdentity(name):
			header = append(header, in.Header[i])
		case !trusted || !isPlainName(name):
		case isRebuiltField(name):
			f.add(&in.Header[i])
		default:
			header = append(header, in.Header[i])
		}
	}
	header, x.forwardedText = f.appendTo(header, x.forwardedText, in, x.view.config.ProxyHeaders.Forwarded)
	if x.view.via != nil {
		header = append(header, Field{Name: "Via", Value: x.view.via.of(in.Version)})
	}
	out.Header = append(header, x.trustedFields...)
}

// trusts reports whether addr is a trusted proxy.
func (v *view) trusts(addr netip.Addr) bool {
	for _, p := range v.config.Trusted {
		if p.Contains(addr) {
			return true
		}
	}
	return false
}

// Backends trust some request fields because only a proxy should set them, such as the
// name of the user or the address of the client. So the proxy removes them from the
// requests of clients.

// withoutIdentity removes the identity fields that a client sent, in place.
func (r *builtRoute) withoutIdentity(h Header) Header {
	for _, name := range r.identity {
		h = withoutField(h, name)
	}
	return h
}

// setsIdentity reports whether a filter has set this field of a request. The proxy has removed
// the one of the client before.
func (r *builtRoute) setsIdentity(name string) bool {
	return slices.ContainsFunc(r.identity, func(field string) bool { return matchesCGI(name, field) })
}

// withoutForgedTrailers removes the fields from a request's trailers that are removed
// from its head. Some backends merge both.
func (x *exchange) withoutForgedTrailers(h Header) Header {
	if x.route != nil {
		h = x.route.withoutIdentity(h)
	}
	trusted := x.view.trusts(x.session.Request.Client.Addr())
	kept := h[:0]
	for _, f := range h {
		if !isForwardedField(f.Name) && (trusted || !isProxyField(f.Name)) {
			kept = append(kept, f)
		}
	}
	return kept
}
