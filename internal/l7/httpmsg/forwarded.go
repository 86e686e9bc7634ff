package httpmsg

import (
	"cmp"
	"net/netip"
	"strconv"
	"strings"
	"unsafe"

	"github.com/cirque-lb/lb/internal/l7/clientip"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// ForwardedFields holds the values of X-Forwarded-For, X-Forwarded-Proto, X-Forwarded-Host and Forwarded that a trusted
// proxy sent.
type ForwardedFields struct {
	By bool // add the "by" parameter to this proxy's element in Forwarded

	client, proto, host, list string
	reported                  netip.Addr // the client's address, if read from the field that trusted.header names
}

// Separate appends a request's fields to the given header, but leaves out the forwarding fields, because AppendTo
// rebuilds them later. If a trusted proxy sent the request, Separate saves the forwarding fields in f. Otherwise it
// drops them. The request must already have passed through the Cleaner c.
func (f *ForwardedFields) Separate(header l7.Header, s *l7.Session, c *clientip.Cleaner) l7.Header {
	in, trusted := s.Request, s.Trusted()
	for i := range in.Header {
		switch name := in.Header[i].Name; {
		case !IsRebuiltField(name), c.IsIdentity(name):
			header = append(header, in.Header[i])
		case trusted:
			f.Add(&in.Header[i])
		}
	}
	if trusted && c.Proxies.HasHeader() {
		if client := s.Client(); client != in.Client.Addr().Unmap() {
			f.reported = client
		}
	}
	return header
}

// IsRebuiltField reports whether AppendTo sets this field.
func IsRebuiltField(name string) bool {
	switch len(name) {
	case 9:
		return httpfield.EqualFold(name, "forwarded")
	case 15, 16, 17:
		return httpfield.LowerByte(name[0]) == 'x' && (httpfield.EqualFold(name, "x-forwarded-for") ||
			httpfield.EqualFold(name, "x-forwarded-host") || httpfield.EqualFold(name, "x-forwarded-proto"))
	}
	return false
}

// Add records a received field, for which IsRebuiltField must be true.
func (f *ForwardedFields) Add(field *l7.Field) {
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

// appendList adds the value of a repeated field to a comma-separated list.
func appendList(list, more string) string {
	if list == "" {
		return more
	}
	return list + ", " + more
}

// AppendTo appends a request's X-Forwarded-* fields to h, and also Forwarded if the argument "standard" is true. The
// values are stored in the given buffer, overwriting its contents. It returns the new header and buffer.
func (f *ForwardedFields) AppendTo(h l7.Header, text []byte, in *l7.Request, standard bool) (l7.Header, []byte) {
	text = text[:0]
	if f.client != "" {
		text = append(append(text, f.client...), ", "...)
	} else if f.reported.IsValid() {
		text = append(f.reported.AppendTo(text), ", "...)
	}
	if in.Client.IsValid() {
		text = in.Client.Addr().AppendTo(text)
	} else {
		text = append(text, "unknown"...)
	}
	proto, host := f.proto, f.host
	if proto == "" {
		proto = in.Scheme
	}
	if host == "" {
		host = in.Host
	}
	h = append(h, l7.Field{Name: "X-Forwarded-For", Value: unsafe.String(unsafe.SliceData(text), len(text))},
		l7.Field{Name: "X-Forwarded-Proto", Value: proto})
	if host != "" {
		h = append(h, l7.Field{Name: "X-Forwarded-Host", Value: host})
	}
	if standard {
		from := len(text)
		text = appendForwarded(text, f, in)
		h = append(h, l7.Field{Name: "Forwarded", Value: textFrom(text, from)})
	}
	return h, text
}

// SetRealIP sets X-Real-IP to the client's address, or removes the field if the client has no address. The field's
// value is stored at the end of the given buffer. SetRealIP returns the new header and buffer.
func SetRealIP(h l7.Header, text []byte, s *l7.Session) (l7.Header, []byte) {
	h = httpfield.Without(h, "x-real-ip")
	client, from := s.Client(), len(text)
	if !client.IsValid() {
		return h, text
	}
	text = client.AppendTo(text)
	return append(h, l7.Field{Name: "X-Real-IP", Value: textFrom(text, from)}), text
}

// AddPort adds X-Forwarded-Port, unless a trusted proxy has sent one. It uses the buffer as SetRealIP does.
func AddPort(h l7.Header, text []byte, s *l7.Session) (l7.Header, []byte) {
	if h.Has("x-forwarded-port") {
		return h, text
	}
	from := len(text)
	text = strconv.AppendUint(text, uint64(ClientPort(s)), 10)
	return append(h, l7.Field{Name: "X-Forwarded-Port", Value: textFrom(text, from)}), text
}

// ClientPort returns the port to which the client connected. Normally that is the connection's local port. But a
// trusted proxy may accept HTTPS and forward it to port 80, and a backend would then build links such as
// https://shop.example:80. So if such a proxy reports the scheme, ClientPort takes the port from the client's URL.
func ClientPort(s *l7.Session) uint16 {
	r := s.Request
	// X-Forwarded-Proto was already removed from the request unless a trusted proxy sent it.
	if r.Local.IsValid() && !r.Header.Has("x-forwarded-proto") {
		return r.Local.Port()
	}
	host, _ := h1.ParseAuthority(cmp.Or(r.Header.Get("x-forwarded-host"), r.Host))
	return urlpath.PortOf(host, s.Scheme())
}

func textFrom(text []byte, from int) string {
	return unsafe.String(unsafe.SliceData(text[from:]), len(text)-from)
}

// appendForwarded appends the value of a Forwarded field (RFC 7239). The value starts with the Forwarded elements that
// a trusted proxy sent. If there are none, they are built from that proxy's X-Forwarded-For, or from the client address
// that it reported. This proxy's own element comes last.
func appendForwarded(b []byte, f *ForwardedFields, in *l7.Request) []byte {
	if f.list != "" {
		b = append(append(b, f.list...), ", "...)
	} else if f.client != "" {
		for item := range strings.SplitSeq(f.client, ",") {
			addr, _ := httpfield.ForwardedAddr(strings.TrimSpace(item))
			b = append(appendNode(b, addr), ", "...)
		}
	} else if f.reported.IsValid() {
		b = append(appendNode(b, f.reported), ", "...)
	}
	b = append(append(appendNode(b, in.Client.Addr()), ";proto="...), in.Scheme...)
	if f.By && in.Local.IsValid() {
		local := netip.AddrPortFrom(in.Local.Addr().Unmap().WithZone(""), in.Local.Port())
		b = append(local.AppendTo(append(b, `;by="`...)), '"')
	}
	switch {
	case in.Host == "":
		return b
	case strings.ContainsAny(in.Host, ":[](),;=@"):
		// Quote the host, because a token cannot contain these characters. No escaping is needed, since h1.CheckHost
		// rejects quotes and backslashes.
		return append(append(append(b, `;host="`...), in.Host...), '"')
	}
	// Leave other hosts unquoted, because some backends, such as Hypercorn's ProxyFixMiddleware, do not strip quotes.
	return append(append(b, ";host="...), in.Host...)
}

// appendNode appends "for=" with an address. IPv6 addresses are quoted.
func appendNode(b []byte, a netip.Addr) []byte {
	a = a.Unmap().WithZone("")
	switch {
	case !a.IsValid():
		return append(b, "for=unknown"...)
	case a.Is4():
		return a.AppendTo(append(b, "for="...))
	}
	return append(a.AppendTo(append(b, `for="[`...)), `]"`...)
}

// ViaTexts maps the HTTP version of a received message to its Via value (RFC 9110, section 7.6.3). It is nil if Via is
// not sent.
type ViaTexts map[l7.Version]string

// NewViaTexts returns the values for a proxy with this name, or nil if the name is empty.
func NewViaTexts(name string) ViaTexts {
	if name == "" {
		return nil
	}
	return ViaTexts{l7.HTTP10: "1.0 " + name, l7.HTTP11: "1.1 " + name, l7.HTTP20: "2.0 " + name, l7.HTTP30: "3.0 " + name}
}

// Of returns the value for a message that was received in this version.
func (v ViaTexts) Of(received l7.Version) string { return v[received] }
