// Package httpcache implements the rules of a shared HTTP cache: which responses may be stored, how long they are
// fresh, and how they answer a request. A mistake here shows one user another user's page, so the rules are kept apart
// from all I/O. It follows RFC 9111 (caching), 9110 (conditions and ranges), 5861 (stale responses), 8246 (immutable),
// 9211 (Cache-Status), 9213 (CDN-Cache-Control) and 9875 (cache groups). It takes the time as a parameter and keeps no
// state.
//
// A request goes through these functions:
//
//	q := NewRequest(method, fields)       // then set q.Identified and q.Reload
//	q.Bypass(), IsSignedTarget(target)    // whether the request must bypass the cache
//	AppendVariant(key, names, fields)     // the names come from Vary in this URL's responses
//	policy.IsPersonal(&q, vary)           // if so, an Anonymous object must not serve q
//	object.Use(&q, now)                   // fresh, stale but usable, or to be validated
//	object.Answer(&q, stored, length)     // 200, 206, 304 or 416
//
// A fetch and its response go through these:
//
//	AppendFetch(nil, &q, stored)          // the fields of the backend's request
//	policy.Store(&q, &response)           // the Object to store, or why it cannot be stored
//	AppendStored(nil, fields, received)   // the fields to store
//
// Ranges of large bodies are fetched and stored in parts: see StorePart.
//
// A 304 that answers a validation first updates the stored fields (Updates,
// AppendUpdated). The result goes through Store and AppendStored as a new response does.
package httpcache

import (
	"time"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
)

// Policy holds the settings of one cache filter.
type Policy struct {
	// TTL is the default freshness lifetime, for responses that do not state their own. It applies to the statuses
	// 200, 203, 204, 301 and 308, and to other successes if they are public. Event streams and responses to personal
	// requests never get a lifetime from TTL or Heuristic.
	//
	// Zero means no default. A response without a lifetime must then be public to be stored.
	TTL time.Duration
	// Heuristic derives a lifetime for responses that state none: a tenth of the time since Last-Modified, up to a day
	// (RFC 9111 section 4.2.2). It takes precedence over TTL.
	Heuristic bool
	// StaleRevalidate and StaleError are the defaults for stale-while-revalidate and stale-if-error. They say how long
	// an expired response may still be served: the first during a refresh, the second after a failed refresh. They do
	// not apply if the response forbids stale use.
	StaleRevalidate, StaleError time.Duration
	// MaxObject is the largest body that is stored, in bytes. Zero means no limit.
	MaxObject int64
	// KeyFields and KeyCookies name the request fields and cookies whose values are part of the cache key. IsPersonal
	// ignores them.
	KeyFields, KeyCookies []string
	// Harmless names further request fields that say nothing about the user; see harmlessFields.
	Harmless httpfield.Globs
	// IgnoresFields is set if no response can depend on a cookie or an unknown field, because all come from a folder.
	IgnoresFields bool
}

// HasLifetime reports whether the policy gives a lifetime to responses that state none.
func (p *Policy) HasLifetime() bool { return p.TTL > 0 || p.Heuristic }

// Reason is why a response was not stored or not served from the cache. Its String
// is the value in logs, metrics and the detail parameter of Cache-Status.
type Reason uint8

// The reasons. None means that nothing prevents caching.
const (
	None              Reason = iota
	Method                   // the method is neither GET nor HEAD, or the response answers a HEAD
	Condition                // If-Match or If-Unmodified-Since: only the origin evaluates them
	Range                    // the response is a 206 or 416, which applies only to the requested range
	Status                   // the status cannot be cached, as with 429; see Policy.Store
	NoStore                  // Cache-Control: no-store
	Private                  // Cache-Control: private
	Authorization            // the user is identified, and the response is not public
	SetCookie                // Set-Cookie without no-cache="set-cookie" or private="set-cookie"
	Vary                     // Vary: *, or more names than MaxVary
	Encoding                 // the body is compressed with a dictionary that other clients may lack (RFC 9842)
	NoLifetime               // neither a lifetime nor a validator for later use
	TooLarge                 // more bytes than Policy.MaxObject
	Purged                   // a purge arrived after the fetch began
	Full                     // the store had no free memory
	UncacheableBefore        // the last response for this key could not be stored
	EventStream              // the client asks for an event stream, or the backend sends one without a lifetime
	Credentials              // the request is personal, and the response is only for anonymous requests
	Signed                   // the request is signed, and the cache's changes to it would break the signature
	Loop                     // the request may come from the fetch that it would wait for
	ProtectedBackend         // the request has a field that a backend accepts only from a filter
	Challenged               // the client gets the page of a challenge in place of a fetch
)

var reasonNames = [...]string{
	None: "", Method: "method", Condition: "condition", Range: "range", Status: "status", NoStore: "no_store",
	Private: "private", Authorization: "authorization", SetCookie: "set_cookie", Vary: "vary", Encoding: "encoding",
	NoLifetime: "no_lifetime", TooLarge: "too_large", Purged: "purged", Full: "full", UncacheableBefore: "uncacheable_before",
	EventStream: "event_stream", Credentials: "credentials", Signed: "signed", Loop: "loop",
	ProtectedBackend: "protected_backend", Challenged: "challenged",
}

// String returns the reason's name in lower case with underscores, "" for None.
func (r Reason) String() string {
	if int(r) < len(reasonNames) {
		return reasonNames[r]
	}
	return "unknown"
}

var reasonTexts = [...]string{
	None:      "",
	Method:    "the method is neither GET nor HEAD, or nothing is stored for a HEAD request",
	Condition: "the request has If-Match or If-Unmodified-Since, which only the backend evaluates",
	Range: "the client requests a part, and the response has no strong ETag or Last-Modified that proves which " +
		"parts belong together; or it requests more than eight parts",
	Status:            "the response has a status that caches do not store",
	NoStore:           "the response has Cache-Control: no-store",
	Private:           "the response has Cache-Control: private",
	Authorization:     "the request identifies a user, and the response has none of public, s-maxage and must-revalidate",
	SetCookie:         "the response has Set-Cookie",
	Vary:              "the response has Vary: *, or too many names in Vary",
	Encoding:          "the response is compressed with a dictionary that other clients lack",
	NoLifetime:        "the response states no lifetime (Cache-Control or Expires), and the filter has no ttl for its status",
	TooLarge:          "the response is larger than max_object or an eighth of the cache",
	Purged:            "a purge arrived while the response was fetched",
	Full:              "the cache had no free memory",
	UncacheableBefore: "the last response for this URL could not be stored",
	EventStream:       "the client requests an event stream, or the response is one and states no lifetime",
	Credentials:       "the request has cookies, credentials or unknown headers that are not in the key, and the response states no lifetime above 0",
	Signed:            "the request has a signature, so the backend has to get it unchanged",
	Loop:              "the request has passed this proxy before (CDN-Loop), so it may come from the fetch that it would wait for",
	ProtectedBackend:  "the request has a header that a backend accepts only from a filter, such as forward_auth with copy",
	Challenged:        "no fresh response is stored, and the filter challenge asks this browser for its cookie first",
}

// Explain returns the rule behind the reason, for operators.
func (r Reason) Explain() string {
	if int(r) < len(reasonTexts) {
		return reasonTexts[r]
	}
	return "the reason comes from another version of lbd"
}

// Reasons returns every reason but None, for metrics that list them in advance.
func Reasons() []Reason {
	all := make([]Reason, 0, len(reasonNames)-1)
	for r := None + 1; int(r) < len(reasonNames); r++ {
		all = append(all, r)
	}
	return all
}
