// Package h1 reads and writes HTTP/1 (RFC 9112) for an event loop, which gets its input in arbitrary pieces and
// cannot wait for more as net/http does. It is strict about framing: if a proxy and its backend disagree about the
// end of a request, a client can smuggle a second one past the proxy.
//
// It does no I/O, reads no clock and starts no goroutine, so tables and fuzzing can test
// all of it. In steady state it does not allocate.
//
//	n, err := req.Parse(buf, &limits)   // n == 0 && err == nil: call again with more bytes
//	body.Reset(req.Framing, req.Length, &limits)
//	data, n, err := body.Next(p)        // until body.Done()
//	dst = h1.AppendResponse(dst, 200, "", fields, h1.EncodeOptions{Framing: h1.Chunked})
//
// The strings of a parsed head point into the buffer of the Parse call that returned n > 0,
// and are valid until those bytes change. Between calls that return 0 the buffer may grow
// or move.
//
// After an error the framing of the connection is unknown, so it must be closed; a server
// may send a response first. The result does not depend on how the input is split.
//
// The types are not safe for concurrent use. Start reading at Request.Parse, then Body.
package h1

// Field is one field line. Name is spelt as the peer sent it, so compare it case-insensitively. Value has no white
// space around it.
type Field = struct{ Name, Value string }

// Limits bound a head and a trailer section. Zero selects the default.
type Limits struct {
	Head   int // bytes of a whole head, or of a trailer section; default 64 KiB
	URI    int // bytes of a request target; default 16 KiB
	Fields int // field lines; default 100

	// Keep reports whether to keep a request field with an underscore in its name. If Keep is nil, all such fields are
	// dropped.
	Keep func(name string) bool
}

// Framing is how the end of a body is found (RFC 9112 section 6.3).
type Framing uint8

const (
	None       Framing = iota // no body follows
	Length                    // a body of known length follows, possibly empty
	Chunked                   // chunks and optional trailers follow
	UntilClose                // responses only: the body ends with the connection
)

// Request is the head of a request. Parse fills it in. The caller may change the exported
// fields once Parse has returned n > 0.
type Request struct {
	Method   string
	Target   string // in origin form or "*", not normalised; this is what the next server gets
	Path     string // Target up to the first "?"
	RawQuery string // the part after the "?"
	Scheme   string // "http" or "https" if the target was in absolute form, else ""
	Host     string // value of Host, with the port; "" only in HTTP/1.0
	Minor    int    // 0 for HTTP/1.0, 1 for HTTP/1.1 or later
	// Fields are the end-to-end fields in their original order. They do not include
	//   - Host, Content-Length and Transfer-Encoding;
	//   - connection-specific fields (RFC 9110 section 7.6.1): Connection and the fields that
	//     it nominates, Keep-Alive, Proxy-Connection, Proxy-Authorization, TE, Upgrade and
	//     HTTP2-Settings. The nomination of a field such as Host, X-Forwarded-For or Cookie is
	//     an attack, and is ignored;
	//   - names with an underscore that Limits.Keep does not keep. Some backends read it as a
	//     hyphen, so such a name could forge a field that the proxy sets.
	Fields  []Field
	Framing Framing // None, Length or Chunked
	Length  int64   // -1 if Framing is Chunked

	// Close reports that the connection closes after this request. Either the client asked for that, or it uses
	// HTTP/1.0 without keep-alive.
	Close     bool
	Expect100 bool   // the client waits for a 100 (Continue) before it sends the body
	Upgrade   string // the Upgrade field's value, if Connection lists "upgrade"; h2c is ignored
	Dropped   int    // fields that were removed because of an underscore

	state headState
}

// Response is the head of a response.
type Response struct {
	Status int
	Reason string
	Minor  int
	Fields []Field // as in Request, but names with an underscore are kept

	Framing Framing
	// Length is the Content-Length, or -1. A 304 or a response to HEAD may state a length although it has no body.
	// Framing is then None.
	Length int64
	// Close reports that the connection cannot be reused. Either the backend has asked to close it, the HTTP version
	// implies that, or the framing is ambiguous (RFC 9112 section 6.3).
	Close   bool
	Upgrade string // the Upgrade field's value, if Connection lists "upgrade" or the status is 426

	// IdleTimeout and MaxRequests come from the backend's Keep-Alive field (RFC 2068 section 19.7.1.1). For example,
	// "timeout=5, max=100" means that the connection may idle for 5 seconds, and accepts 100 more requests. A missing
	// parameter gives 0. An explicit "timeout=0" or "max=0" also sets Close.
	IdleTimeout, MaxRequests int

	state headState
}

// EncodeOptions describes the fields that only the encoder writes: Content-Length, Transfer-Encoding, Connection,
// Keep-Alive, Proxy-Connection, Upgrade and Host. The encoder skips such fields if a message contains them. It replaces
// CR, LF and NUL in other fields with spaces, so that no filter can split a message.
type EncodeOptions struct {
	// Framing selects the field that delimits the body: Content-Length or Transfer-Encoding. A 1xx or 204 response
	// never gets either field.
	//
	// A response without a body may still need a Content-Length, as for HEAD or a 304. So a response with the framing
	// None gets that field too. To omit it, set Length to -1.
	Framing   Framing
	Length    int64
	Close     bool   // Connection: close
	KeepAlive bool   // Connection: keep-alive, for an HTTP/1.0 client
	Upgrade   string // Connection: upgrade, and Upgrade with this value
	// Parsed lets the encoder skip checks that the parser has already made. It is the buffer from which the fields were
	// parsed, or nil. Any name or value that points into this buffer is written unchecked. So the caller must not, for
	// example, use a substring of a parsed value as a field name.
	Parsed []byte
}
