package cache

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// Backends build links and redirects from forwarding fields such as X-Forwarded-Port and X-Forwarded-Prefix, but do not
// list these fields in Vary. A trusted proxy passes on the fields that it does not set itself, so any client can choose
// their values. The fields must therefore be part of the cache key. The client's address is left out, because with it
// in the key no two clients would share a response.

// appendForwarding appends the digest of the forwarding fields that the backend gets. It appends nothing if the client
// has sent no forwarding field that can affect the response.
func (r *Reader) appendForwarding(key []byte) []byte {
	trusted := r.x.Session.Trusted()
	if !slices.ContainsFunc(r.x.Session.Request.Header, func(f l7.Field) bool {
		return isURLField(f.Name) || trusted && len(r.appendSelecting(key, f)) > len(key)
	}) {
		return key
	}
	r.compose()
	end := len(key)
	for _, f := range r.request.Header {
		if httpfield.EqualFold(f.Name, "forwarded") && r.x.View.Config.ProxyHeaders.Forwarded {
			// Drop the last element, which this proxy added itself.
			f.Value = f.Value[:max(strings.LastIndexByte(f.Value, ','), 0)]
		}
		key = r.appendSelecting(key, f)
	}
	if len(key) == end {
		return key
	}
	sum := sha256.Sum256(key[end:])
	return hex.AppendEncode(append(key[:end], "\x00forwarded="...), sum[:])
}

// appendPort adds to the key the port that proxy_headers reports to the backend. The URL in the key is not enough,
// because a client can name any port in Host. Usually the two ports are equal, and nothing needs to be added.
func (r *Reader) appendPort(key []byte) []byte {
	s := &r.x.Session
	port := httpmsg.ClientPort(s)
	// If filters edit requests, always append the port, because a filter may change the host in the URL.
	if port == urlpath.PortOf(r.x.Authority, s.Scheme()) && !r.cache.edits {
		return key
	}
	return strconv.AppendUint(append(key, "\x00port="...), uint64(port), 10)
}

// appendSelecting appends the parts of a forwarding field that can affect the response and are not yet in the key. It
// appends nothing for other fields.
func (r *Reader) appendSelecting(dst []byte, f l7.Field) []byte {
	switch s := &r.x.Session; {
	case !httpfield.IsForwarded(f.Name) && !httpfield.IsFromProxy(f.Name) && !isURLField(f.Name):
	case r.x.View.Cleaner.IsIdentity(f.Name): // skip: identified users are handled separately; see Reader.find
	case httpfield.EqualFold(f.Name, "x-forwarded-host"): // skip: already covered by forwardedHost
	case httpfield.EqualFold(f.Name, "x-forwarded-proto") && f.Value == s.Scheme():
	case isAddressField(f.Name):
		for item := range strings.SplitSeq(f.Value, ",") {
			dst = appendWithoutAddress(dst, f.Name, item)
		}
	default:
		dst = append(appendKeyName(dst, f.Name), f.Value...)
	}
	return dst
}

// appendWithoutAddress appends one list item from a field such as X-Forwarded-For, leaving out IP addresses. An item
// that is just an address is skipped. In a Forwarded field (RFC 7239 section 4), the addresses are in the for= and by=
// pairs. For example, of "for=192.0.2.1;proto=https", only "proto=https" is appended.
func appendWithoutAddress(dst []byte, name, item string) []byte {
	pairs := httpfield.EqualFold(name, "forwarded")
	item = strings.Trim(item, " \t")
	if item == "" || !pairs && isAddress(item) {
		return dst
	}
	if !pairs {
		return append(appendKeyName(dst, name), item...)
	}
	end := len(dst)
	for pair := range strings.SplitSeq(item, ";") {
		parameter, value, _ := strings.Cut(pair, "=")
		if len(value) > 2 && value[0] == '"' && value[len(value)-1] == '"' {
			value = value[1 : len(value)-1]
		}
		if !httpfield.EqualFold(parameter, "for") && !httpfield.EqualFold(parameter, "by") || !isAddress(value) {
			dst = append(appendKeyName(dst, name), pair...)
		}
	}
	if len(dst) > end {
		dst = append(dst, ',')
	}
	return dst
}

// isAddress reports whether a text is an IP address, with or without a port.
func isAddress(text string) bool {
	if !strings.ContainsAny(text, ".:") { // such as "unknown"; returning early saves allocating a parse error
		return false
	}
	_, ok := httpfield.ForwardedAddr(text)
	return ok && !strings.Contains(text, "%")
}

// isAddressField reports whether a forwarding field carries the client's address. Only these fields have their
// addresses left out of the key. A backend may build links from an address in another field, such as
// X-Forwarded-Server.
func isAddressField(name string) bool {
	for _, end := range [...]string{"-for", "ip", "ipv6", "-addr", "forwarded"} {
		if len(name) >= len(end) && httpfield.EqualFold(name[len(name)-len(end):], end) {
			return true
		}
	}
	return false
}

// urlFields lists header fields from which frameworks read the scheme or the path of the client's URL. Any client can
// set them, because the proxy forwards them even from clients that it does not trust.
var urlFields = httpfield.ByLength("x-scheme", "x-url-scheme", "front-end-https", "x-script-name", "x-original-uri")

func isURLField(name string) bool {
	return len(name) < len(urlFields) &&
		slices.ContainsFunc(urlFields[len(name)], func(field string) bool { return httpfield.MatchesCGI(name, field) })
}
