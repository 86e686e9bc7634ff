package config

import "strings"

// owned lists headers that only the proxy may write or read. Only names with a hyphen are listed, because a client
// could imitate those with an underscore. The entry "x-forwarded-" stands for all names with that prefix.
var owned = [...]string{"x-forwarded-", "content-length", "transfer-encoding", "keep-alive",
	"proxy-connection", "proxy-authorization", "http2-settings"}

// Keeps reports whether the parsers keep a request header with this name. Only names with an underscore are ever removed.
// clientip.Cleaner then removes those that imitate another header.
func (f *ProxyHeaderSettings) Keeps(name string) bool {
	return !strings.Contains(name, "_") || (f.Underscores || f.DefaultUnderscores) && !readsLikeOwned(name)
}

// readsLikeOwned reports whether a CGI backend would mistake name for one of the proxy's own headers. For example, CGI
// reads x_forwarded_for as x-forwarded-for.
func readsLikeOwned(name string) bool {
	for _, own := range owned {
		if len(name) == len(own) || len(name) > len(own) && own[len(own)-1] == '-' {
			if readsLike(name[:len(own)], own) {
				return true
			}
		}
	}
	return false
}

// readsLike reports whether a header name begins with the prefix `field`. It ignores case, and treats underscores as
// hyphens. The prefix must be in lower case, and no longer than the name. This runs while serving requests, so it
// avoids allocating.
func readsLike(name, field string) bool {
	for i := range len(field) {
		c := name[i]
		switch {
		case c == '_':
			c = '-'
		case 'A' <= c && c <= 'Z':
			c |= 0x20
		}
		if c != field[i] {
			return false
		}
	}
	return true
}
