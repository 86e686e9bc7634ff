package httpcache

import "strconv"

// Forward is why a request was sent to the backend (RFC 9211 section 2.2).
type Forward uint8

// The reasons to forward. NotForwarded means a cache hit.
const (
	NotForwarded    Forward = iota
	ForwardBypass           // the cache takes no part
	ForwardMethod           // neither GET nor HEAD
	ForwardURIMiss          // nothing is stored for the URL
	ForwardVaryMiss         // responses are stored for the URL, but none for this request
	ForwardRequest          // the client wants a new response
	ForwardStale            // the stored response had to be validated
	ForwardPartial          // a part of the stored response is missing
)

var forwardNames = [...]string{"", "bypass", "method", "uri-miss", "vary-miss", "request", "stale", "partial"}

// CacheStatus is what this cache adds to the Cache-Status field of a response (RFC
// 9211).
type CacheStatus struct {
	Name          string  // this cache's name, such as "edge"
	Forward       Forward // NotForwarded means a hit
	ForwardStatus int     // the backend's status if the client gets a different one; 0 omits it
	HasTTL        bool
	TTL           int64 // remaining lifetime in seconds, negative when stale
	Stored        bool  // the response was stored
	Collapsed     bool  // the response came from another client's fetch
	Detail        Reason
}

// Append appends this cache's entry in the Cache-Status list. Entries from caches nearer to the backend come before it.
func (s *CacheStatus) Append(dst []byte) []byte {
	dst = appendItem(dst, s.Name)
	if s.Forward == NotForwarded {
		dst = append(dst, "; hit"...)
	} else {
		dst = append(append(dst, "; fwd="...), forwardNames[s.Forward]...)
	}
	if s.ForwardStatus != 0 {
		dst = strconv.AppendInt(append(dst, "; fwd-status="...), int64(s.ForwardStatus), 10)
	}
	if s.HasTTL {
		dst = strconv.AppendInt(append(dst, "; ttl="...), s.TTL, 10)
	}
	if s.Stored {
		dst = append(dst, "; stored"...)
	}
	if s.Collapsed {
		dst = append(dst, "; collapsed"...)
	}
	if s.Detail != None {
		dst = append(append(dst, "; detail="...), s.Detail.String()...)
	}
	return dst
}

// appendItem appends s as a token, or as a quoted string if it is not a valid token (RFC 9651 section 4.1). Bytes that
// neither form allows are dropped.
func appendItem(dst []byte, s string) []byte {
	if token, after := cutToken(s); token != "" && after == "" && isLower(lowerByte(s[0])) {
		return append(dst, s...)
	}
	dst = append(dst, '"')
	for i := range len(s) {
		if s[i] == '"' || s[i] == '\\' {
			dst = append(dst, '\\')
		}
		if 0x20 <= s[i] && s[i] <= 0x7e {
			dst = append(dst, s[i])
		}
	}
	return append(dst, '"')
}
