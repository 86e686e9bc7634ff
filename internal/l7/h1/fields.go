package h1

import "bytes"

func indexByte(b []byte, c byte) int { return bytes.IndexByte(b, c) }

// headState collects what the fields of a head say.
type headState struct {
	section

	hasHost, hasLength bool
	close, keepAlive   bool // options in Connection
	nominatesUpgrade   bool
	chunkedInside      bool // Transfer-Encoding lists another coding after "chunked"
	chunkedLast        bool
	codings            int
	contentLength      int64
	authority          string    // from a target in absolute form
	host               Authority // canonical form of Request.Host
	upgradeValue       string    // value of Upgrade
	nominated          []string  // field names that Connection lists for removal, except well-known ones

	// For responses only.
	ambiguous bool   // another parser could find a different end of the body
	badLength *Error // error in the Content-Length fields
}

func (s *headState) reset() headState { return headState{nominated: s.nominated[:0]} }

// field handles the fields that requests and responses share. keep reports whether it is an
// end-to-end field (RFC 9110 section 7.6.1).
func (s *headState) field(f *Field) (keep bool, err *Error) {
	switch len(f.Name) {
	case 2:
		return !fold(f.Name, "te"), nil
	case 7:
		if fold(f.Name, "upgrade") {
			s.upgradeValue = f.Value
			return false, nil
		}
	case 10:
		if fold(f.Name, "connection") {
			return false, s.connection(f.Value)
		}
		return !fold(f.Name, "keep-alive"), nil
	case 14:
		return !fold(f.Name, "http2-settings"), nil
	case 16:
		return !fold(f.Name, "proxy-connection"), nil
	case 17:
		if fold(f.Name, "transfer-encoding") {
			s.transferEncoding(f.Value)
			return false, nil
		}
	}
	return true, nil
}

// connection parses a Connection field (section 9.6, RFC 9110 section 7.6.1).
func (s *headState) connection(list string) *Error {
	for more := true; more; {
		var option string
		option, list, more = nextElement(list)
		switch {
		case fold(option, "close"):
			s.close = true
		case fold(option, "keep-alive"):
			s.keepAlive = true
		case fold(option, "upgrade"):
			s.nominatesUpgrade = true
		case option == "", fold(option, "te"), protected(option):
		case len(s.nominated) == maxNominations:
			return errNominations
		default:
			s.nominated = append(s.nominated, option)
		}
	}
	return nil
}

// protected reports whether a field must be kept even if the Connection field lists it for removal. That covers the
// fields for routing, identity, caching and describing the content. Only an attacker lists them, for example with
// "Connection: X-Forwarded-For" to hide their address.
func protected(name string) bool {
	for _, p := range [...]string{"x-forwarded-", "content-", "x-real-ip", "forwarded", "host", "via",
		"cookie", "set-cookie", "authorization", "cache-control", "date", "location", "expect", "trailer"} {
		if hasPrefixFold(name, p) && (len(name) == len(p) || p[len(p)-1] == '-') {
			return true
		}
	}
	return false
}

// WithoutNominated removes, in place, the trailers whose names are listed in the request's Connection field (RFC 9110
// section 7.6.1). The buffer from which the head was parsed must still be unchanged.
func (r *Request) WithoutNominated(trailers []Field) []Field { return r.state.dropNominated(trailers) }

// dropNominated removes, in place, the fields whose names are listed in the Connection field.
func (s *headState) dropNominated(fields []Field) []Field {
	if len(s.nominated) == 0 {
		return fields
	}
	kept := fields[:0]
	for _, f := range fields {
		if !s.nominates(f.Name) {
			kept = append(kept, f)
		}
	}
	return kept
}

func (s *headState) nominates(name string) bool {
	for _, n := range s.nominated {
		if foldBoth(n, name) {
			return true
		}
	}
	return false
}

// foldBoth reports whether two strings are equal without regard to case.
func foldBoth(a, b string) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range len(a) {
		if lower(a[i]) != lower(b[i]) {
			return false
		}
	}
	return true
}

func lower(b byte) byte {
	if 'A' <= b && b <= 'Z' {
		return b | 0x20
	}
	return b
}

func listHas(list, lower string) bool {
	for more := true; more; {
		var element string
		element, list, more = nextElement(list)
		if fold(element, lower) {
			return true
		}
	}
	return false
}

// sameHost compares authorities without regard to case.
func sameHost(a, b string) bool { return foldBoth(a, b) }

// length parses a Content-Length: a single decimal number (section 6.3).
func (s *headState) length(v string) *Error {
	n, ok := parseLength(v)
	if !ok {
		return errLength
	}
	s.hasLength, s.contentLength = true, n
	return nil
}

func parseLength(v string) (n int64, ok bool) {
	if len(v) == 0 || len(v) > 18 { // 18 digits cannot overflow
		return 0, false
	}
	for i := range len(v) {
		if !isDigit(v[i]) {
			return 0, false
		}
		n = n*10 + int64(v[i]-'0')
	}
	return n, true
}

// transferEncoding records the codings for codingError.
func (s *headState) transferEncoding(list string) {
	for more := true; more; {
		var coding string
		coding, list, more = nextElement(list)
		s.chunkedInside = s.chunkedInside || s.chunkedLast
		s.chunkedLast = fold(coding, "chunked")
		s.codings++
	}
}

// codingError returns an error unless Transfer-Encoding lists "chunked" exactly once, and nothing else.
func (s *headState) codingError() *Error {
	switch {
	case s.chunkedInside || !s.chunkedLast:
		return errNotChunked
	case s.codings > 1:
		return errCoding
	}
	return nil
}
