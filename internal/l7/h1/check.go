package h1

import "strings"

// CheckTarget applies Parse's checks to the target of an HTTP/2 or HTTP/3 request, because the request may be forwarded
// over HTTP/1.
func CheckTarget(method, target string, l *Limits) error {
	switch {
	case method == "CONNECT" || method == "TRACE":
		return errMethodNotServed
	case len(target) > l.uri():
		return errURITooLong
	case target == "*" && method == "OPTIONS":
		return nil
	case target == "" || target[0] != '/':
		return errTarget
	}
	path := target
	for i := range len(target) {
		if class[target[i]]&inQuery == 0 {
			return errTargetByte
		}
		if target[i] == '?' && len(path) == len(target) {
			path = target[:i]
		}
	}
	if !validEscapes(path) {
		return errEscape
	}
	return nil
}

// CheckHost checks and parses the authority of an HTTP/2 or HTTP/3 request.
func CheckHost(host string) (Authority, error) {
	a, ok := ParseAuthority(host)
	if !ok {
		return a, errHost
	}
	return a, nil
}

// CheckField checks a field of an HTTP/2 or HTTP/3 request. keep reports whether to forward it. After an error the
// request must be rejected.
func CheckField(name, value string, l *Limits) (keep bool, err error) {
	switch {
	case fold(name, "expect") && !fold(value, "100-continue"):
		return false, errExpect
	case fold(name, "proxy-authorization"), fold(name, "http2-settings"):
		return false, nil
	}
	return keepsField(name, l), nil
}

// keepsField reports whether a request field with this name is kept rather than dropped; see Request.Fields.
func keepsField(name string, l *Limits) bool {
	return strings.IndexByte(name, '_') < 0 || l.keeps(name)
}

// CheckTrailer reports whether to forward a trailer of an HTTP/2 or HTTP/3 request.
func CheckTrailer(name string, l *Limits) bool {
	return allowedTrailer(name) && keepsField(name, l)
}

// SameHost reports whether two authorities are equal without regard to case.
func SameHost(a, b string) bool { return sameHost(a, b) }
