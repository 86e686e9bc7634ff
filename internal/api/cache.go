package api

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// CachePurge selects stored responses of the HTTP cache. Exactly one of the first five fields
// is set.
type CachePurge struct {
	Tag    string `json:"tag,omitempty"`    // responses with this tag
	URL    string `json:"url,omitempty"`    // all responses of this URL
	Prefix string `json:"prefix,omitempty"` // responses of URLs that begin with this text
	Host   string `json:"host,omitempty"`   // responses for this host; include the port unless it is the default
	All    bool   `json:"all,omitempty"`
	Soft   bool   `json:"soft,omitempty"`  // keep the responses as stale ones
	Local  bool   `json:"local,omitempty"` // only on the node that gets the request
}

// The states of a purge in a NodeResult.
const (
	PurgeDone        = "done"
	PurgeUnreachable = "unreachable"
	PurgeFailed      = "failed"
	PurgeLate        = "timed out"
)

// CachePurged is the result of a purge.
type CachePurged struct {
	CachePurge
	Nodes []NodeResult `json:"nodes"` // the node that got the request comes first
}

// maxPurgeText limits the length of the tag, URL, prefix or host to purge, because other nodes have to store it.
const maxPurgeText = 16 << 10

// Scope describes what is purged, such as "tag news". It returns an error if p is not a valid purge.
func (p CachePurge) Scope() (string, error) {
	scopes := []string{}
	for _, s := range [][2]string{{"tag", p.Tag}, {"url", p.URL}, {"prefix", p.Prefix}, {"host", p.Host}} {
		if s[1] != "" {
			scopes = append(scopes, s[0]+" "+s[1])
		}
	}
	if p.All {
		scopes = append(scopes, "all responses")
	}
	switch text := p.URL + p.Prefix; {
	case len(scopes) != 1:
		return "", errors.New("a purge needs exactly one of tag, url, prefix, host and all")
	case len(scopes[0]) > maxPurgeText:
		return "", fmt.Errorf("the value to purge has %d characters; the limit is %d", len(scopes[0]), maxPurgeText)
	case text != "" && !isHTTP(text):
		return "", fmt.Errorf("%q is not a URL: it must begin with http:// or https://", text)
	}
	return scopes[0], nil
}

func isHTTP(url string) bool {
	scheme, _, ok := strings.Cut(url, "://")
	return ok && (strings.EqualFold(scheme, "http") || strings.EqualFold(scheme, "https"))
}

// CacheQuery describes a request for which the operator wants to know what the HTTP cache or a folder would do.
type CacheQuery struct {
	Listener string            `json:"listener"`
	Scheme   string            `json:"scheme"`
	Host     string            `json:"host"`
	Target   string            `json:"target"`
	Method   string            `json:"method"`
	Header   map[string]string `json:"header,omitempty"`
	Client   netip.AddrPort    `json:"client,omitzero"`
	SNI      string            `json:"sni,omitempty"`
}

// CacheUnknown is the CacheExplanation.Result for a request whose key depends on a filter's Pick phase. The stored
// responses are not listed then.
const CacheUnknown = "unknown"

// CacheExplanation is what a request gets from the HTTP cache, and why.
type CacheExplanation struct {
	// Result is "hit", "stale", "refreshed", "joined", "miss" or "pass", as in the access log. It is empty if the
	// request does not reach a cache, and CacheUnknown if only a real request can tell.
	Result  string        `json:"result"`
	Reason  string        `json:"reason,omitempty"` // as cache_reason in the access log
	Verdict string        `json:"verdict"`
	URL     string        `json:"url,omitempty"` // the URL under which responses are stored and purged
	Pool    string        `json:"pool,omitempty"`
	Stored  []CacheObject `json:"stored"` // all responses stored for the URL
}

// CacheObject is a stored response.
type CacheObject struct {
	Selected bool     `json:"selected"` // it matches the request
	Pool     string   `json:"pool"`
	Vary     []string `json:"vary,omitempty"` // the headers that a request needs to get this variant, as "name: value"
	Key      []string `json:"key,omitempty"`  // headers and cookies that the `key` setting adds to the cache key

	Status       int      `json:"status"`
	Length       int64    `json:"length"` // body size in bytes, or -1 if not known yet
	Complete     bool     `json:"complete"`
	StoredBytes  int64    `json:"stored_bytes"`
	StoredSlices int      `json:"stored_slices"` // how many of the Slices are stored
	Slices       int      `json:"slices"`
	ETag         string   `json:"etag,omitempty"`
	LastModified string   `json:"last_modified,omitempty"`
	Tags         []string `json:"tags,omitempty"`

	Fetched         time.Time `json:"fetched"`
	Age             int64     `json:"age"`                    // seconds, as in the response header Age
	TTL             int64     `json:"ttl"`                    // remaining lifetime in seconds; negative if the response is stale
	StaleRevalidate int64     `json:"stale_while_revalidate"` // how many seconds past expiry it may still be served
	StaleError      int64     `json:"stale_if_error"`
	Hits            int       `json:"hits"` // since it was stored; counted up to 3
}
