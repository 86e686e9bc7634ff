package l7

import (
	"iter"
	"net/netip"
	"strings"

	"github.com/cirque-lb/lb/l7/h1"
)

// Field is a header field: struct{ Name, Value string }.
type Field = h1.Field

// Header has the fields of a message in their order. Names are compared without case.
type Header []Field

// Get returns the value of the first field with this name, or "".
func (h Header) Get(name string) string {
	v, _ := h.Lookup(name)
	return v
}

// Lookup returns the value of the first field with this name, and whether there is one.
func (h Header) Lookup(name string) (string, bool) {
	for i := range h {
		if len(h[i].Name) == len(name) && equalFold(h[i].Name, name) {
			return h[i].Value, true
		}
	}
	return "", false
}

// Values returns the values of all fields with this name, and of those that CGI programs cannot
// distinguish from it.
func (h Header) Values(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for i := range h {
			if matchesCGI(h[i].Name, name) && !yield(h[i].Value) {
				return
			}
		}
	}
}

// Clone returns a copy that shares no memory with h. It stays valid after the request.
func (h Header) Clone() Header {
	out := make(Header, len(h))
	for i, f := range h {
		out[i] = Field{Name: strings.Clone(f.Name), Value: strings.Clone(f.Value)}
	}
	return out
}

// size returns the length of the fields in an HTTP/1 head, in bytes.
func (h Header) size() (n int) {
	for i := range h {
		n += len(h[i].Name) + len(h[i].Value) + len(": \r\n")
	}
	return n
}

// Has reports whether there is a field with this name.
func (h Header) Has(name string) bool {
	_, ok := h.Lookup(name)
	return ok
}

// Add appends a field. Fields of the same name stay.
func (h *Header) Add(name, value string) { *h = append(*h, Field{Name: name, Value: value}) }

// Set sets the field with this name, and removes others of the same name. It also removes
// fields that CGI programs cannot distinguish from it, such as x_user for x-user.
func (h *Header) Set(name, value string) {
	for i := range *h {
		if len((*h)[i].Name) == len(name) && matchesCGI((*h)[i].Name, name) {
			if !equalFold((*h)[i].Name, name) {
				(*h)[i].Name = name
			}
			(*h)[i].Value = value
			*h = append((*h)[:i+1], (*h)[i+1:].without(name)...)
			return
		}
	}
	h.Add(name, value)
}

// Del removes all fields with this name, and those that CGI programs cannot distinguish
// from it.
func (h *Header) Del(name string) { *h = h.without(name) }

// without is Del. It changes h in place and returns the shorter slice.
func (h Header) without(name string) Header {
	kept := h[:0]
	for _, f := range h {
		if !matchesCGI(f.Name, name) {
			kept = append(kept, f)
		}
	}
	return kept
}

// equalFold compares two names without the case of ASCII letters. It starts at the end,
// because different names of the same length usually differ there.
func equalFold(a, b string) bool {
	if len(a) != len(b) {
		return false
	}
	for i := len(a) - 1; i >= 0; i-- {
		if c, d := a[i], b[i]; c != d && (c^d != 0x20 || c|0x20 < 'a' || 'z' < c|0x20) {
			return false
		}
	}
	return true
}

// matchesCGI reports whether some backends cannot distinguish field from name. CGI
// variables have an underscore instead of a hyphen (RFC 3875, section 4.1.18), and with
// lighttpd and PHP instead of other punctuation as well. So a client cannot send x_user
// or x.user beside the x-user that a filter sets. If name has other punctuation than
// hyphens, only the exact name matches.
func matchesCGI(field, name string) bool {
	if len(field) != len(name) {
		return false
	}
	for i := len(field) - 1; i >= 0; i-- {
		if c, d := field[i], name[i]; c != d && (cgiByte[c] != cgiByte[d] || cgiByte[d] == '_' && d != '-') {
			return false
		}
	}
	return true
}

// cgiByte maps a byte of a field name to its byte in a CGI variable.
var cgiByte = func() (t [256]byte) {
	for i := range t {
		switch c := byte(i); {
		case 'a' <= c && c <= 'z':
			t[i] = c &^ 0x20
		case 'A' <= c && c <= 'Z', '0' <= c && c <= '9':
			t[i] = c
		default:
			t[i] = '_'
		}
	}
	return t
}()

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

// Request is the head of a request. Its memory, with the Header and all strings, is
// reused after the Log phases. Copy values that you keep longer with Header.Clone or
// strings.Clone.
type Request struct {
	Method  string
	Scheme  string // http or https, of the connection
	Host    string // from the Host field or :authority, with the port if the client sent one; Header lacks it
	Target  string // path and query exactly as sent, or "*"
	Version Version
	Header  Header // end-to-end fields: without Host, Content-Length and hop-by-hop fields
	// Length is the length of the body in bytes; -1: it is not known in advance.
	Length int64
	// Upgrade is the protocol to which the client wants to switch, such as "websocket",
	// or "".
	Upgrade string

	Client   netip.AddrPort // of the connection, or from its PROXY header
	Local    netip.AddrPort // address to which the client connected
	Listener string         // name

	// ServerName is the host name that the client sent in the TLS handshake (SNI), and
	// Certificate the subject of its verified certificate. Both are "" if there is none.
	ServerName  string
	Certificate string

	hasCertificate bool   // the client has presented one; its subject may be empty
	parsed         []byte // head that the strings point into; nil: they are not from the HTTP/1 parser
}

// hostOrLocal returns Host. For HTTP/1.0 requests without one it returns the address to
// which the client connected (RFC 9112, section 3.3).
func (r *Request) hostOrLocal() string {
	if r.Host != "" || !r.Local.IsValid() {
		return r.Host
	}
	return netip.AddrPortFrom(r.Local.Addr().Unmap().WithZone(""), r.Local.Port()).String()
}

// Path returns the target without its query.
func (r *Request) Path() string {
	path, _, _ := strings.Cut(r.Target, "?")
	return path
}

// Query returns the part of the target after the first question mark, or "".
func (r *Request) Query() string {
	_, query, _ := strings.Cut(r.Target, "?")
	return query
}

// Response is the head of a response. A filter that responds itself also sets the body.
// The memory of a backend's response is reused as that of a Request.
type Response struct {
	Status  int
	Version Version // of a backend's response
	Header  Header  // end-to-end fields, as in Request
	// Length is the length of a backend's body in bytes; -1: it is not known in advance.
	Length int64
	// Body is the complete body of a generated response.
	Body []byte
	// Trailer has the trailers of a generated response.
	Trailer Header
	// Upgrade is the protocol to which a 101 switches, or the one that a 426 requires.
	Upgrade string

	parsed []byte // as in Request
}
