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
	Length                    // Length bytes follow; may be 0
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
	Upgrade   string // value of Upgrade if Connection nominates it; "" for h2c, which is not supported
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
	// Length is the Content-Length, or -1. With Framing None no body follows (HEAD, 304).
	Length int64
	// Close reports that the connection cannot be reused. Either the backend has asked to close it, the HTTP version
	// implies that, or the framing is ambiguous (RFC 9112 section 6.3).
	Close   bool
	Upgrade string // the Upgrade field's value, if Connection lists "upgrade" or the status is 426

	// IdleTimeout and MaxRequests are the limits that the backend announces in Keep-Alive (RFC 2068 section 19.7.1.1).
	// IdleTimeout is in seconds, and MaxRequests counts from now on. Each is 0 if it was not announced. If the backend
	// announces 0, Close is set instead.
	IdleTimeout, MaxRequests int

	state headState
}

// EncodeOptions describes the fields that only the encoder writes: Content-Length, Transfer-Encoding, Connection,
// Keep-Alive, Proxy-Connection, Upgrade and Host. The encoder skips such fields if a message contains them. It replaces
// CR, LF and NUL in other fields with spaces, so that no filter can split a message.
type EncodeOptions struct {
	// Framing selects the field that delimits the body: Length writes Content-Length, and Chunked writes
	// Transfer-Encoding. In a response, None with Length >= 0 writes a Content-Length without a body (for HEAD, a 304
	// or an empty 200), and None with -1 writes neither. A 1xx or 204 never gets either field.
	Framing   Framing
	Length    int64
	Close     bool   // Connection: close
	KeepAlive bool   // Connection: keep-alive, for an HTTP/1.0 client
	Upgrade   string // Connection: upgrade, and Upgrade with this value
	// Parsed is the raw head from which the fields were parsed, or nil. The encoder trusts names and values that point
	// into it, and does not check them again. So the caller must not have built a field from other parts of that head,
	// for example by using a piece of a value as a name.
	Parsed []byte
}
