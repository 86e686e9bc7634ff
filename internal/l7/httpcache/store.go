package httpcache

import (
	"math/bits"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

// Response holds the parts of a backend's final response that the caching rules need.
type Response struct {
	Status   int
	Fields   []h1.Field
	Length   int64     // body length in bytes; -1 if not known yet
	Asked    time.Time // when the request was sent
	Received time.Time // when the head arrived
}

// Store decides whether the response to q may be stored in a shared cache (RFC 9111 section 3). It returns the Object
// to store, or the first reason against it. It is stricter than the RFC, and also refuses:
//   - a response with Set-Cookie, unless it has no-cache="set-cookie" or private="set-cookie";
//   - a status that is specific to one request, such as 400 or 429;
//   - a response that says nothing about caching, unless the Policy gives it a lifetime;
//   - an event stream that states no lifetime;
//   - a response to a personal request, if it may differ between users (see Object.Anonymous).
func (p *Policy) Store(q *Request, r *Response) (Object, Reason) {
	o, reasons := p.decide(q, r)
	return o, reasons.first()
}

// MayStore is a cheap precheck for Store. It returns false if the response forbids storing. If the response says
// nothing about caching, it returns true only if the policy has a default lifetime.
func (p *Policy) MayStore(fields []h1.Field) bool {
	h := readHead(fields)
	switch {
	case h.private, h.noStore && !h.mustUnderstand, h.setsCookie(fields):
		return false
	case p.HasLifetime():
		return true
	}
	hasLifetime := h.hasExpires || h.maxAge >= 0 || h.sharedMaxAge >= 0
	return hasLifetime || h.public || h.noCache
}

// Why returns every reason against storing the response to q, in the order of the
// constants.
func (p *Policy) Why(q *Request, r *Response) (all []Reason) {
	for _, set := p.decide(q, r); set != 0; set &= set - 1 {
		all = append(all, set.first())
	}
	return all
}

// reasonSet has the bit 1<<r for each Reason r in it.
type reasonSet uint32

func (s *reasonSet) add(r Reason, applies bool) {
	if applies {
		*s |= 1 << r
	}
}

func (s reasonSet) first() Reason {
	if s == 0 {
		return None
	}
	return Reason(bits.TrailingZeros32(uint32(s)))
}

func (p *Policy) decide(q *Request, r *Response) (o Object, reasons reasonSet) {
	h := readHead(r.Fields)
	o = Object{Status: uint16(r.Status), Immutable: h.immutable, Date: r.Received.Unix()}
	if date, ok := parseDate(h.date, r.Received); ok {
		o.Date = date
	}
	if modified, ok := parseDate(h.modified, r.Received); ok {
		o.Modified = modified
	}
	o.Born = born(&h, o.Date, r)
	stated := p.setLifetime(&o, &h, r)
	o.BornStale = o.Lifetime > 0 && o.TTL(r.Received) <= 0
	p.setStale(&o, &h)
	validator := h.etag || o.Modified != 0
	shared := h.public || h.shared
	assumed := o.Lifetime > 0 && !h.statesLifetime()
	// Without a lifetime, "public" proves nothing: Express sends "public, max-age=0" with every file, even behind a login.
	// Nor does a 304 prove that the response is this user's, because two users' files can have the same validator.
	// Nor does stale-while-revalidate, which applications also send for the sake of the browser's own cache.
	o.Anonymous = assumed || o.Lifetime == 0
	servesStale := o.StaleRevalidate > 0 || h.staleError > 0
	reusable := o.Lifetime > 0 || servesStale || validator

	vary, varies := VaryNames(r.Fields)
	reasons.add(Method, q.Method != "GET")
	reasons.add(Range, r.Status == 206 || r.Status == 416)
	reasons.add(Status, r.Status < 200 || r.Status == 304)
	reasons.add(Status, describesRequest(r.Status))
	reasons.add(Status, h.mustUnderstand && !understood(r.Status))
	reasons.add(NoStore, h.noStore && !h.mustUnderstand) // RFC 9111 section 5.2.2.3
	reasons.add(Private, h.private)
	reasons.add(Authorization, q.identified() && !shared && !h.mustRevalidate) // RFC 9111 section 3.5
	reasons.add(SetCookie, h.setsCookie(r.Fields))
	reasons.add(Vary, !varies)
	reasons.add(Encoding, h.dictionary)
	reasons.add(NoLifetime, !stated || !reusable)
	reasons.add(TooLarge, p.MaxObject > 0 && r.Length > p.MaxObject)
	reasons.add(EventStream, (assumed || o.Lifetime == 0) && isEventStream(r))
	reasons.add(Credentials, reasons == 0 && o.Anonymous && p.IsPersonal(q, []byte(vary)))
	return o, reasons
}

// describesRequest reports whether a status is about the fields, the body or the sender of a request. None of these is
// in the key, so storing such a response would let one client cause the error for everyone.
func describesRequest(status int) bool {
	switch status {
	case 400, 401, 407, 408, 411, 412, 413, 417, 421, 429, 431:
		return true
	}
	return false
}

// isEventStream reports whether a body is a sequence of events that the backend sends as they occur.
func isEventStream(r *Response) bool {
	media, _ := lookup(r.Fields, "content-type")
	media, _, _ = strings.Cut(media, ";")
	media = trimSpace(media)
	if equalFold(media, eventStreamType) {
		return true
	}
	return r.Length < 0 && (hasSuffixFold(media, "ndjson") || equalFold(media, "multipart/x-mixed-replace"))
}

const eventStreamType = "text/event-stream"

// head holds the caching information from a response's header fields, collected in one pass.
type head struct {
	control
	targeted bool // the directives came from CDN-Cache-Control, not Cache-Control

	date, modified, expires, age string // if a field is repeated, its first value
	hasExpires                   bool
	etag, cookie, dictionary     bool
	pragma                       bool // Pragma: no-cache
}

// setsCookie reports whether a response has a Set-Cookie field, without no-cache="set-cookie" or private="set-cookie".
// Such a response is unsafe to store even if it is marked "public". For example, session middleware may add a user's
// cookie to a static file that the file server has marked public.
func (h *head) setsCookie(fields []h1.Field) bool {
	return h.cookie && !h.forbids(fields, "set-cookie")
}

// statesLifetime reports whether a response has s-maxage, max-age or Expires. Expires does not count if
// CDN-Cache-Control is in use (RFC 9213 section 2.2).
func (h *head) statesLifetime() bool {
	expiresCounts := h.hasExpires && !h.targeted
	return h.sharedMaxAge >= 0 || h.maxAge >= 0 || expiresCounts
}

func readHead(fields []h1.Field) (h head) {
	cacheControl, cdn := false, false
	for i := range fields {
		value := fields[i].Value
		switch name := fields[i].Name; len(name) {
		case 3:
			if h.age == "" && equalFold(name, "age") {
				h.age = value
			}
		case 4:
			if h.date == "" && equalFold(name, "date") {
				h.date = value
			}
			h.etag = h.etag || equalFold(name, "etag") && value != ""
		case 6:
			h.pragma = h.pragma || equalFold(name, "pragma") && equalFold(value, "no-cache")
		case 7:
			if !h.hasExpires && equalFold(name, "expires") {
				h.expires, h.hasExpires = value, true
			}
		case 10:
			h.cookie = h.cookie || equalFold(name, "set-cookie")
		case 13:
			cacheControl = cacheControl || equalFold(name, "cache-control")
			if h.modified == "" && equalFold(name, "last-modified") {
				h.modified = value
			}
		case 16:
			h.dictionary = h.dictionary || equalFold(name, "content-encoding") && hasDictionary(value)
		case 17:
			cdn = cdn || equalFold(name, "cdn-cache-control")
		}
	}
	h.control = noControl
	if cdn {
		h.control, h.targeted = targetedControl(fields)
	}
	if cacheControl && !h.targeted {
		h.control = readControl(fields)
	} else if !h.targeted {
		h.control = noControl
	}
	h.pragma = h.pragma && !cacheControl && !h.targeted
	return h
}

// hasDictionary reports whether a body is compressed with a dictionary (RFC 9842
// section 4), so that only clients that have it can read the body.
func hasDictionary(codings string) bool {
	return hasMember(codings, "dcb") || hasMember(codings, "dcz")
}

// born returns the time at which the response had age 0, in Unix milliseconds (RFC 9111 section 4.2.3).
//
// The Date field has only whole seconds, so 12:00:00 is read as 12:00:00.999. Otherwise a response would look up to a
// second too old, and most responses with max-age=1 would arrive stale.
func born(h *head, date int64, r *Response) int64 {
	age, _, _ := strings.Cut(h.age, ",")
	seconds, _ := parseSeconds(trimSpace(age))
	corrected := int64(seconds)*1000 + max(r.Received.Sub(r.Asked).Milliseconds(), 0)
	return min(r.Received.UnixMilli()-corrected, date*1000+999)
}

// heuristicLimit is the longest lifetime that is computed from Last-Modified.
const heuristicLimit = 24 * time.Hour

// setLifetime sets the freshness lifetime (RFC 9111 section 4.2.1). It reports false
// when the response states none and the policy has none for it.
func (p *Policy) setLifetime(o *Object, h *head, r *Response) bool {
	cacheable := h.statesLifetime() || h.public || heuristicallyCacheable(r.Status) // RFC 9111 section 3
	switch {
	case h.noCache:
		return cacheable
	case h.sharedMaxAge >= 0:
		o.Lifetime = h.sharedMaxAge
		return true
	case h.maxAge >= 0:
		o.Lifetime = h.maxAge
		return true
	case h.statesLifetime(): // the lifetime comes from Expires
		if end, ok := parseDate(h.expires, r.Received); ok {
			o.Lifetime = int32(min(max(end-o.Date, 0), maxSeconds))
		}
		return true
	case h.pragma || !cacheable:
		return false
	case p.Heuristic && o.wasModifiedBeforeDate():
		o.Lifetime = int32(min((o.Date-o.Modified)/10, int64(heuristicLimit/time.Second)))
		return true
	}
	if getsTTL(r.Status) {
		o.Lifetime = wholeSeconds(p.TTL)
	}
	return o.Lifetime > 0 || h.public
}

// getsTTL reports whether Policy.TTL applies to a status: a success or a permanent redirect. A ttl of a day is meant for
// content. It must not keep a 404 for a day because somebody asked for a file just before it was published.
func getsTTL(status int) bool { return status/100 == 2 || status == 301 || status == 308 }

// setStale sets how long the response may be served after it has expired. The directives must-revalidate,
// proxy-revalidate and no-cache forbid that entirely (RFC 9111 section 4.2.4).
//
// Otherwise the response's own stale-while-revalidate and stale-if-error apply. The policy supplies defaults for them,
// except in two cases:
//   - The response has s-maxage, which implies proxy-revalidate.
//   - The response has a lifetime of 0. The backend then wants to see each request, often in order to check a login.
func (p *Policy) setStale(o *Object, h *head) {
	if h.mustRevalidate || h.proxyRevalidate || h.noCache {
		return
	}
	if h.sharedMaxAge < 0 && o.Lifetime > 0 {
		o.StaleRevalidate, o.StaleError = wholeSeconds(p.StaleRevalidate), wholeSeconds(p.StaleError)
	}
	if h.staleRevalidate >= 0 {
		o.StaleRevalidate = h.staleRevalidate
	}
	if h.staleError >= 0 {
		o.StaleError = h.staleError
	}
}

func wholeSeconds(d time.Duration) int32 {
	return int32(min(max(d/time.Second, 0), maxSeconds))
}

// heuristicallyCacheable reports whether a status is cacheable by default (RFC 9110 section 15.1). It excludes 206.
func heuristicallyCacheable(status int) bool {
	switch status {
	case 200, 203, 204, 300, 301, 308, 404, 405, 410, 414, 501:
		return true
	}
	return false
}

// understood reports whether the cache knows the caching rules of a status, as the must-understand directive requires.
// That is true of the final statuses in RFC 9110 section 15, except 206 and 304.
func understood(status int) bool {
	switch {
	case 200 <= status && status <= 205, 300 <= status && status <= 303, status == 305, status == 307, status == 308:
		return true
	case 400 <= status && status <= 417, status == 421, status == 422, status == 426, 500 <= status && status <= 505:
		return true
	}
	return false
}
