package l7

import (
	"net/netip"
	"unsafe"
)

// buildUpstreamRequest sets the head that the backend gets. It rebuilds the fields that
// describe the client and its connection, because a client can send any value in them.
func (x *exchange) buildUpstreamRequest() {
	in, out := x.session.Request, &x.upstreamRequest
	header := out.Header[:0]
	*out = *in
	if _, fetch := x.downstream.(*cacheFetch); fetch || x.mirrorPool != nil || x.fromNode != nil { // its head is complete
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
	header = x.addForwarded(header, in, &f)
	if x.view.via != nil {
		header = append(header, Field{Name: "Via", Value: x.view.via.of(in.Version)})
	}
	if a, ok := x.downstream.(*answer); ok {
		header = append(header, a.trusted...)
	}
	out.Header = header
}

// forwardedFields has the values of X-Forwarded-For, X-Forwarded-Proto, X-Forwarded-Host
// and Forwarded that a trusted proxy sent.
type forwardedFields struct{ client, proto, host, list string }

// isRebuiltField reports whether addForwarded sets this field.
func isRebuiltField(name string) bool {
	switch len(name) {
	case 9:
		return equalFold(name, "forwarded")
	case 15, 16, 17:
		return lowerByte(name[0]) == 'x' && (equalFold(name, "x-forwarded-for") ||
			equalFold(name, "x-forwarded-host") || equalFold(name, "x-forwarded-proto"))
	}
	return false
}

func (f *forwardedFields) add(field *Field) {
	switch len(field.Name) {
	case 9:
		f.list = appendList(f.list, field.Value)
	case 15:
		f.client = appendList(f.client, field.Value)
	case 16:
		f.host = field.Value
	case 17:
		f.proto = field.Value
	}
}

// appendList joins the values of a list that has several fields.
func appendList(list, more string) string {
	if list == "" {
		return more
	}
	return list + ", " + more
}

// addForwarded appends the X-Forwarded-* fields, and Forwarded if it is configured.
// x.forwardedText is the memory of their values.
func (x *exchange) addForwarded(h Header, in *Request, f *forwardedFields) Header {
	x.forwardedText = x.forwardedText[:0]
	if f.client != "" {
		x.forwardedText = append(append(x.forwardedText, f.client...), ", "...)
	}
	if in.Client.IsValid() {
		x.forwardedText = in.Client.Addr().AppendTo(x.forwardedText)
	} else {
		x.forwardedText = append(x.forwardedText, "unknown"...)
	}
	proto, host := f.proto, f.host
	if proto == "" {
		proto = in.Scheme
	}
	if host == "" {
		host = in.Host
	}
	h = append(h, Field{Name: "X-Forwarded-For", Value: unsafe.String(unsafe.SliceData(x.forwardedText), len(x.forwardedText))},
		Field{Name: "X-Forwarded-Proto", Value: proto})
	if host != "" {
		h = append(h, Field{Name: "X-Forwarded-Host", Value: host})
	}
	if x.view.config.ProxyHeaders.Forwarded {
		from := len(x.forwardedText)
		x.forwardedText = appendForwarded(x.forwardedText, f, in)
		h = append(h, Field{Name: "Forwarded", Value: unsafe.String(unsafe.SliceData(x.forwardedText[from:]), len(x.forwardedText)-from)})
	}
	return h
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
