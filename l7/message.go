package l7

import (
	"crypto/x509"
	"iter"
	"net/netip"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
)

// Field is a header field. Name is spelled as the peer sent it, so compare it case-insensitively.
type Field = struct{ Name, Value string }

// Header holds the fields of a message in order. Its methods compare names case-insensitively.
// After a phase, the proxy drops fields with invalid names, and replaces control characters in values by spaces.
type Header []Field

// Get returns the value of the first field with this name, or "".
func (h Header) Get(name string) string {
	v, _ := h.Lookup(name)
	return v
}

// Lookup returns the value of the first field with this name, and whether there is one.
func (h Header) Lookup(name string) (string, bool) {
	for i := range h {
		if len(h[i].Name) == len(name) && httpfield.EqualFold(h[i].Name, name) {
			return h[i].Value, true
		}
	}
	return "", false
}

// Values returns the values of all fields with this name. It includes fields whose names look the same to CGI programs,
// such as x_user for x-user.
func (h Header) Values(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for i := range h {
			if httpfield.MatchesCGI(h[i].Name, name) && !yield(h[i].Value) {
				return
			}
		}
	}
}

// Clone returns a copy that shares no memory with h.
func (h Header) Clone() Header {
	out := make(Header, len(h))
	for i, f := range h {
		out[i] = Field{Name: strings.Clone(f.Name), Value: strings.Clone(f.Value)}
	}
	return out
}

// Has reports whether there is a field with this name.
func (h Header) Has(name string) bool {
	_, ok := h.Lookup(name)
	return ok
}

// Add appends a field, and keeps any existing fields with the same name.
func (h *Header) Add(name, value string) { *h = append(*h, Field{Name: name, Value: value}) }

// Set sets the field with this name, and removes other fields with the same name. It also removes fields whose names
// look the same to CGI programs, such as x_user for x-user.
func (h *Header) Set(name, value string) {
	for i := range *h {
		if len((*h)[i].Name) == len(name) && httpfield.MatchesCGI((*h)[i].Name, name) {
			if !httpfield.EqualFold((*h)[i].Name, name) {
				(*h)[i].Name = name
			}
			(*h)[i].Value = value
			*h = append((*h)[:i+1], httpfield.Without((*h)[i+1:], name)...)
			return
		}
	}
	h.Add(name, value)
}

// Del removes all fields with this name, and all fields whose names look the same to CGI programs.
func (h *Header) Del(name string) { *h = httpfield.Without(*h, name) }

// Version is the HTTP version of a message.
type Version uint8

// The versions.
const (
	HTTP10 Version = 10
	HTTP11 Version = 11
	HTTP20 Version = 20
	HTTP30 Version = 30
)

func (v Version) String() string {
	switch v {
	case HTTP10:
		return "HTTP/1.0"
	case HTTP11:
		return "HTTP/1.1"
	case HTTP20:
		return "HTTP/2.0"
	case HTTP30:
		return "HTTP/3.0"
	}
	return "HTTP/?"
}

// Request is the head of a request.
type Request struct {
	Method  string // changing it to or from HEAD in Session.Request gives a 500, because that decides whether a body follows
	Scheme  string // "https" if the connection uses TLS, else "http"
	Host    string // the Host field or :authority as sent, which is not in Header; a guard should use Session.Hostname
	Target  string // path and query as sent, or "*"; but see Path for dot segments
	Version Version
	Header  Header // end-to-end fields: without Host, Content-Length and hop-by-hop fields
	// Length is the body length in bytes, or -1 if it is not known in advance. A filter that rewrites the body can
	// announce the new length in its Upstream phase. If the body has another length, the client gets a 500.
	Length int64
	// Body, if an Upstream phase sets it, is sent in that attempt instead of the client's body, and determines Length.
	// The client's body must be complete by then; see Filter.ReadBody. To read that body, call Session.Body. The fields
	// stay as they are, so remove Content-Encoding if you have decoded the body.
	Body []byte
	// Upgrade is the protocol to which the client wants to switch, such as "websocket",
	// or "".
	Upgrade string

	Client   netip.AddrPort // the peer's address, or the source address from the PROXY header; see also Session.Client
	Local    netip.AddrPort // address to which the client connected
	Listener string         // the listener's name, which a filter cannot change

	// ServerName is the host name that the client sent in the TLS handshake (SNI). Certificate is the subject of the
	// client's verified certificate. Each is "" if the client sent none.
	ServerName  string
	Certificate string

	// HasCertificate reports whether the client presented a certificate. The Certificate field does not show this,
	// because a subject may be empty.
	HasCertificate bool
	// Chain holds the client's certificate, followed by its issuers up to one of the listener's CAs. Filters must not
	// change the chain.
	Chain []*x509.Certificate
	// TLSVersion is the connection's TLS version, such as tls.VersionTLS13, or 0 without TLS.
	TLSVersion uint16
}

// HostOrLocal returns Host. For an HTTP/1.0 request without a host, it returns the address to which the client
// connected (RFC 9112, section 3.3).
func (r *Request) HostOrLocal() string {
	if r.Host != "" || !r.Local.IsValid() {
		return r.Host
	}
	return netip.AddrPortFrom(r.Local.Addr().Unmap().WithZone(""), r.Local.Port()).String()
}

// Path returns the target's path in the form in which routes compare it, so /public/../%61dmin is /admin. It resolves
// dot segments, replaces "//" with "/", and unescapes all visible ASCII characters except "%", "/", "?" and "#"
// (RFC 3986, section 6.2.2). To sign or rewrite a request, use Target, which is what the backend gets.
//
// Before a program's filter runs, the proxy also resolves dot segments and a leading "//" in Target. It responds with a
// 400 if only some backends would see a dot segment, as in /public/..%2Fadmin. So no request can leave a folder that a
// filter permits.
//
// A list of denied paths or of permitted suffixes is weaker, because some backends read /admin%2Fa or /admin/a;.css as
// /admin/a. Name such paths in a route or in the filter's "when" condition, where the proxy checks each interpretation.
func (r *Request) Path() string { return urlpath.Canonical(r.Target) }

// Query returns the part of the target after the first question mark, or "". It is not decoded. A guard should
// parse it with url.ParseQuery, reject the request if that fails, and check every value of a repeated parameter.
func (r *Request) Query() string {
	_, query, _ := strings.Cut(r.Target, "?")
	return query
}

// Response is the head of a response. A filter that responds itself also sets the body.
type Response struct {
	Status  int     // a filter can set 200 to 599; 0 means 200
	Version Version // set only in a backend's response
	Header  Header  // end-to-end fields, as in Request
	// Length is the length of a backend's body in bytes, or -1 if it is not known in advance.
	Length int64
	// Body is the complete body of a generated response. If a Response phase sets it in a backend's response, it replaces
	// the backend's body, and the proxy removes the fields that describe that body, such as Content-Encoding and ETag.
	// Those that the phase has set itself stay. A 204 or 304 never has a body. In later phases, such as Log, Body is nil.
	Body []byte
	// Trailer holds the trailers of a generated response.
	Trailer Header
	// Upgrade is the protocol to which a 101 switches, or the one that a 426 requires.
	Upgrade string
}
