package h2

import (
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/net/http2/hpack"
)

// block is a header section that is being received: HEADERS and its CONTINUATION frames.
type block struct {
	id     uint32 // the stream's ID while a CONTINUATION frame is expected, else 0
	stream *Stream
	kind   blockKind
	end    bool
	bomb   bool // the section is many times over the limit; see bombSize
	frames int
	bytes  int
	// strings is used for the sections of a backend that span several frames.
	strings *stringLimiter

	head    Head
	seen    pseudo
	size    int // decoded size so far, as defined for SETTINGS_MAX_HEADER_LIST_SIZE
	count   int
	problem string // the first reason why the section is malformed, or ""
}

type blockKind uint8

const (
	blockHead blockKind = iota
	blockTrailers
	blockDiscard // for a stream that was reset; decoded only to keep the HPACK table in sync
	blockRefuse  // for a stream beyond the limit on concurrent streams
)

// maxBlock returns the largest encoded size of a header section, in bytes. Exceeding it fails the whole connection.
func (c *Config) maxBlock() int {
	if c.Client {
		return max(maxBackendBlock, c.maxString())
	}
	return c.maxString()
}

// maxBackendBlock is high because a backend's connection serves many clients, and a gRPC error can quote a whole message.
// It bounds only time: stringLimiter bounds the memory.
const maxBackendBlock = 64 << 20

// maxString returns the largest encoded size of a name or a value that is decoded. It is well above Config.HeaderList, so
// that a slightly oversized section fails only its own stream.
func (c *Config) maxString() int { return max(128<<10, 2*int(c.HeaderList)) }

// maxBlockFrames returns how many frames one header section may span. That is twice as many as a section of maxBlock
// bytes needs.
func (c *Config) maxBlockFrames() int { return c.maxBlock() / (frameSize / 2) }

const (
	// A header list counts as an attack once it reaches bombSize times Config.HeaderList.
	bombSize = 4
)

type pseudo uint8

const (
	pseudoMethod pseudo = 1 << iota
	pseudoScheme
	pseudoAuthority
	pseudoPath
	pseudoProtocol
	pseudoStatus
)

func (b *block) reset() {
	fields, crumbs := b.head.Fields, b.head.crumbs
	clear(fields)
	clear(crumbs)
	if cap(crumbs) > 128 {
		crumbs = nil
	}
	*b = block{head: Head{Fields: fields[:0], Length: -1, crumbs: crumbs[:0]}}
}

// malformed records why the section is malformed. The first reason is kept.
func (b *block) malformed(reason string) {
	if b.problem == "" {
		b.problem = reason
	}
}

// emit receives a decoded field.
func (c *Conn) emit(f hpack.HeaderField) {
	c.block.add(f.Name, f.Value, c.config)
	if c.block.bomb {
		c.decoder.SetEmitEnabled(false)
	}
}

// add checks and stores a field. It counts sizes during the decoding, because a small
// section can refer to a large table entry thousands of times.
func (b *block) add(name, value string, config *Config) {
	b.size += len(name) + len(value) + 32
	if name != "cookie" || b.head.cookieIndex == 0 {
		b.count++
	}
	if b.size > int(config.HeaderList) || b.count > config.Fields+4 {
		b.head.TooLarge = true
		b.bomb = b.size > bombSize*int(config.HeaderList)
		return
	}
	if b.kind == blockDiscard || b.problem != "" {
		return
	}
	if strings.HasPrefix(name, ":") {
		b.pseudoField(name, value, config.Client)
		return
	}
	b.field(name, value, config.Client)
}

// cost returns the penalty for decoding an oversized section, expressed as a number of stream resets.
func (b *block) cost() int {
	switch {
	case b.bomb:
		return 10
	case b.head.TooLarge:
		return 1
	}
	return 0
}

func (b *block) pseudoField(name, value string, response bool) {
	var which pseudo
	var into *string
	switch name {
	case ":method":
		which, into = pseudoMethod, &b.head.Method
	case ":scheme":
		which, into = pseudoScheme, &b.head.Scheme
	case ":authority":
		which, into = pseudoAuthority, &b.head.Authority
	case ":path":
		which, into = pseudoPath, &b.head.Path
	case ":protocol":
		which, into = pseudoProtocol, &b.head.Protocol
	case ":status":
		which = pseudoStatus
	}
	switch {
	case which == 0 || response != (which == pseudoStatus):
		b.malformed("unknown pseudo-field")
	case b.kind == blockTrailers:
		b.malformed("pseudo-field in trailers")
	case b.seen&which != 0:
		b.malformed("pseudo-field twice")
	case len(b.head.Fields) > 0:
		b.malformed("pseudo-field after a regular field")
	case !validValue(value):
		b.malformed("control character or outer space in a pseudo-field")
	case which == pseudoStatus:
		b.status(value)
	default:
		*into = value
	}
	b.seen |= which
}

func (b *block) status(v string) {
	n, ok := parseLength(v)
	if !ok || len(v) != 3 || n < 100 {
		b.malformed("status is not three digits")
		return
	}
	if n == 101 {
		b.malformed("status 101")
	}
	b.head.Status = int(n)
}

func (b *block) field(name, value string, response bool) {
	value = trimmed(value) // section 8.2.1 forbids spaces around a value, but some programs send them
	valid := validValue(value)
	if !valid && response {
		value, valid = printable(value)
	}
	switch {
	case !validName(name):
		b.malformed("invalid field name")
		return
	case !valid:
		b.malformed("control character in a field value")
		return
	}
	switch name {
	case "connection", "proxy-connection", "keep-alive", "transfer-encoding", "upgrade":
		b.malformed("connection-specific field")
		return
	case "te":
		if !response && value != "trailers" {
			b.malformed("te other than trailers")
			return
		}
	case "content-length":
		n, ok := parseLength(value)
		// A second Content-Length is an error, unless a response repeats the same value (RFC 9110 section 8.6).
		repeated := b.head.Length >= 0 && !(response && n == b.head.Length)
		if !ok || repeated || b.kind == blockTrailers {
			b.malformed("invalid content-length")
			return
		}
		if b.head.Length >= 0 {
			return
		}
		b.head.Length = n
	case "cookie":
		if !response && b.crumb(value) {
			return
		}
	}
	b.head.Fields = append(b.head.Fields, Field{name, value})
}

// crumb saves the value of one Cookie field. HTTP/2 clients may split their cookies over many such fields (section
// 8.2.3). JoinCookies joins the values in the end, because joining them one by one would take quadratic time.
//
// crumb reports whether the caller should drop the field. Only the first non-empty one is kept in Head.Fields.
func (b *block) crumb(v string) bool {
	if v == "" {
		return true
	}
	b.head.crumbs = append(b.head.crumbs, v)
	if b.head.cookieIndex > 0 {
		return true
	}
	b.head.cookieIndex = len(b.head.Fields) + 1
	return false
}

// JoinCookies completes a request's Cookie field, which until then has only the first of the client's values. It builds the
// whole value in the memory of buffer, or in a larger one, and returns that. The field is valid until the caller reuses
// the memory. The result is empty if there was nothing to join.
func (h *Head) JoinCookies(buffer []byte) []byte {
	const separator = "; "
	if len(h.crumbs) < 2 {
		return buffer[:0]
	}
	size := 0
	for _, crumb := range h.crumbs {
		size += len(separator) + len(crumb)
	}
	joined := append(slices.Grow(buffer[:0], size), h.crumbs[0]...)
	for _, crumb := range h.crumbs[1:] {
		joined = append(append(joined, separator...), crumb...)
	}
	h.Fields[h.cookieIndex-1].Value = unsafe.String(&joined[0], len(joined))
	return joined
}

// complete checks the section as a whole (section 8.3).
func (b *block) complete(config *Config) {
	h := &b.head
	if b.kind == blockTrailers {
		h.JoinCookies(nil)
	}
	switch {
	case h.TooLarge || b.kind == blockTrailers:
	case config.Client:
		if b.seen&pseudoStatus == 0 {
			b.malformed("no :status")
		} else if h.Status < 200 && b.end {
			b.malformed("END_STREAM on an informational response")
		}
	case b.seen&pseudoMethod == 0 || !validToken(h.Method):
		b.malformed("no valid :method")
	case h.Method == "CONNECT" && b.seen&pseudoProtocol == 0:
		if b.seen&(pseudoScheme|pseudoPath) != 0 || h.Authority == "" {
			b.malformed("CONNECT takes :authority only")
		}
	case b.seen&pseudoProtocol != 0 && (!config.Connect || h.Method != "CONNECT" || h.Authority == ""):
		b.malformed("unexpected :protocol")
	case h.Scheme == "" || h.Path == "":
		b.malformed("no :scheme or no :path")
	case h.Path[0] != '/' && h.Path != "*":
		b.malformed(":path is not absolute")
	}
	if b.end && h.Length > 0 && !config.Client && !h.TooLarge && b.kind == blockHead {
		b.malformed("content-length without content")
	}
}

const (
	isToken = 1 << iota // RFC 9110 tchar
	isUpper
	isValue // VCHAR, SP, HTAB, obs-text
)

var classes = func() (t [256]byte) {
	for i := range t {
		c := byte(i)
		switch {
		case c >= 'A' && c <= 'Z':
			t[i] = isToken | isUpper
		case c >= 'a' && c <= 'z', c >= '0' && c <= '9', strings.IndexByte("!#$%&'*+-.^_`|~", c) >= 0:
			t[i] = isToken
		}
		if c >= 0x20 && c != 0x7f || c == '\t' {
			t[i] |= isValue
		}
	}
	return t
}()

func validName(s string) bool {
	for i := 0; i < len(s); i++ {
		if classes[s[i]]&(isToken|isUpper) != isToken {
			return false
		}
	}
	return s != ""
}

func validToken(s string) bool {
	for i := 0; i < len(s); i++ {
		if classes[s[i]]&isToken == 0 {
			return false
		}
	}
	return s != ""
}

// CleanField makes a field safe to encode, because a peer may close the whole connection over one malformed field. It
// replaces control characters in the value by spaces (RFC 9110, section 5.5), and trims it. ok is false if the name is not
// a token.
func CleanField(f Field) (_ Field, ok bool) {
	if !validValue(f.Value) {
		value := []byte(f.Value)
		for i, c := range value {
			if classes[c]&isValue == 0 {
				value[i] = ' '
			}
		}
		f.Value = strings.Trim(string(value), " \t")
	}
	return f, validToken(f.Name)
}

// validValue reports whether s is a valid field value. It must not begin or end with a space or tab. It must not
// contain control characters other than HTAB. Section 8.2.1 forbids only NUL, CR and LF, but RFC 9110 (section 5.5)
// forbids the others too.
//
// For speed, it tests eight bytes at once as a uint64. That test has false positives, so each hit is confirmed in the
// lookup table.
func validValue(s string) bool {
	const each = 0x0101010101010101
	rest := s
	for len(rest) >= 8 {
		x := uint64(rest[0]) | uint64(rest[1])<<8 | uint64(rest[2])<<16 | uint64(rest[3])<<24 |
			uint64(rest[4])<<32 | uint64(rest[5])<<40 | uint64(rest[6])<<48 | uint64(rest[7])<<56
		if ((x-0x20*each)|(x+each))&^x&(0x80*each) != 0 && !allValue(rest[:8]) {
			return false
		}
		rest = rest[8:]
	}
	if !allValue(rest) {
		return false
	}
	if s == "" {
		return true
	}
	first, last := s[0], s[len(s)-1]
	return first != ' ' && first != '\t' && last != ' ' && last != '\t'
}

// trimmed returns s without spaces and tabs around it.
func trimmed(s string) string {
	if s == "" || s[0] > ' ' && s[len(s)-1] > ' ' {
		return s
	}
	return strings.Trim(s, " \t")
}

// printable replaces the control characters in a response's value by spaces. A value with
// NUL, CR or LF is not valid (section 8.2.1).
func printable(s string) (value string, valid bool) {
	if strings.ContainsAny(s, "\x00\r\n") {
		return s, false
	}
	b := []byte(s)
	for i, c := range b {
		if classes[c]&isValue == 0 {
			b[i] = ' '
		}
	}
	return trimmed(string(b)), true
}

func allValue(s string) bool {
	for i := 0; i < len(s); i++ {
		if classes[s[i]]&isValue == 0 {
			return false
		}
	}
	return true
}

func parseLength(s string) (int64, bool) {
	if s == "" || len(s) > 18 {
		return 0, false
	}
	var n int64
	for i := 0; i < len(s); i++ {
		d := s[i] - '0'
		if d > 9 {
			return 0, false
		}
		n = n*10 + int64(d)
	}
	return n, true
}
