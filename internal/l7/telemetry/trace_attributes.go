package telemetry

import (
	"net/netip"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/l7"
)

// appendSpanName appends the span's name and its first attribute, the HTTP method. Trace stores index both, so clients
// must not be able to invent new values. For an unknown method, the name therefore uses "HTTP", and the attribute is
// "_OTHER".
func appendSpanName(dst []byte, method, pattern string) []byte {
	name, original := method, ""
	switch method {
	case "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "CONNECT", "TRACE", "QUERY":
	default:
		name, method, original = "HTTP", "_OTHER", method
	}
	dst = append(append(dst, `,"name":"`...), name...)
	if pattern != "" {
		dst = appendEscaped(append(dst, ' '), pattern)
	}
	dst = appendMember(dst, `","attributes":[{"key":"http.request.method","value":{"stringValue":`, method)
	return appendAttribute(append(dst, "}}"...), "http.request.method_original", original)
}

// appendSpanEnd appends the request's outcome, and closes the JSON attribute list and the span object.
func appendSpanEnd(dst []byte, status int, e *l7.Error, failed bool) []byte {
	dst = appendNumberAttribute(dst, "http.response.status_code", int64(status))
	if e != nil {
		dst = appendAttribute(dst, "lbd.reason", string(e.Reason))
	}
	kind, message := "_OTHER", ""
	switch {
	case !failed:
		return append(dst, "]}"...)
	case e != nil:
		kind, message = string(e.Reason), cutText(e.Error(), maxMessage)
	case status >= 400:
		kind = strconv.Itoa(status)
	}
	dst = append(appendAttribute(dst, "error.type", kind), `],"status":{"code":2`...)
	return append(appendMember(dst, `,"message":`, message), "}}"...)
}

// spanVersion returns a version as in the attribute network.protocol.version: "1.1" or "2".
func spanVersion(v l7.Version) string {
	text := strings.TrimPrefix(v.String(), "HTTP/")
	if v >= l7.HTTP20 {
		return text[:1]
	}
	return text
}

// appendAttribute appends a string attribute, unless the value is empty.
func appendAttribute(dst []byte, key, value string) []byte {
	if value == "" {
		return dst
	}
	return append(appendMember(appendAttributeKey(dst, key), `{"stringValue":`, value), "}}"...)
}

// appendNumberAttribute appends an integer attribute, unless the value is 0.
func appendNumberAttribute(dst []byte, key string, value int64) []byte {
	if value == 0 {
		return dst
	}
	dst = append(appendAttributeKey(dst, key), `{"intValue":"`...)
	return append(strconv.AppendInt(dst, value, 10), `"}}`...)
}

// appendAddressAttribute appends an IP address attribute, unless the address is invalid.
func appendAddressAttribute(dst []byte, key string, value netip.Addr) []byte {
	if !value.IsValid() {
		return dst
	}
	dst = append(appendAttributeKey(dst, key), `{"stringValue":"`...)
	return append(value.WithZone("").AppendTo(dst), `"}}`...)
}

func appendAttributeKey(dst []byte, key string) []byte {
	return append(append(append(dst, `,{"key":"`...), key...), `","value":`...)
}
