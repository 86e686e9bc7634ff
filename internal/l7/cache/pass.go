package cache

import (
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// Response is the Response phase of the filter cache for requests that pass: the cache has no stored response for
// them, and does not store the new one. It takes a response that waits until other nodes have its invalidations.
func (c *RouteCache) Response(x *engine.Exchange) (taken bool) {
	c.protectDroppedCookies(x.Session.Request, x.Session.Response)
	r, _ := x.Responder.(*Reader)
	if r == nil || r.result != telemetry.CachePass {
		return false
	}
	res := x.Session.Response
	if !r.invalidation.done || len(c.inner.Response) > 0 {
		r.Observe(res) // a filter after the cache has responded, or may have changed Location
	}
	if r.reason == httpcache.UncacheableBefore {
		r.endRefusal(res)
	}
	if c.settings.Status {
		res.Header.Add("Cache-Status", passStatus[r.reason])
	}
	return r.awaitsInvalidation()
}

// protectDroppedCookies removes each Set-Cookie that would replace a cookie which the backend has not seen. Many
// frameworks start a new session for a request without one, and that would sign the user out.
func (c *RouteCache) protectDroppedCookies(req *l7.Request, res *l7.Response) {
	if drops := c.settings.DropsCookies; drops == nil || !drops(req) {
		return
	}
	res.Header = slices.DeleteFunc(res.Header, func(f l7.Field) bool {
		if !httpfield.EqualFold(f.Name, "set-cookie") {
			return false
		}
		name, _, _ := strings.Cut(f.Value, "=")
		for sent := range httpfield.Cookies(req.Header) {
			if sent.Name == strings.TrimSpace(name) {
				return !slices.Contains(c.settings.Cookies, sent.Name)
			}
		}
		return false
	})
}

// endRefusal lets the next request fetch and store the response of a key, although an earlier
// one could not be stored, if this one could be.
func (r *Reader) endRefusal(res *l7.Response) {
	if !r.cache.policy.MayStore(res.Header) {
		return
	}
	now := r.thread.Loop.Time()
	response := httpcache.Response{Status: res.Status, Fields: res.Header, Length: res.Length, Asked: now, Received: now}
	if _, reason := r.cache.policy.Store(&r.query, &response); reason == httpcache.None {
		r.cache.observe(httpcache.None)
		r.cache.Store.Accept(r.key)
	}
}

// passStatus has the values of Cache-Status for requests that pass.
var passStatus = func() (texts [32]string) {
	for _, reason := range httpcache.Reasons() {
		status := httpcache.CacheStatus{Name: cacheName, Forward: httpcache.ForwardBypass, Detail: reason}
		if reason == httpcache.Method {
			status.Forward, status.Detail = httpcache.ForwardMethod, httpcache.None
		}
		texts[reason] = string(status.Append(nil))
	}
	return texts
}()

// cacheKeyEnds returns, for each cache, the end of its keys, which follows the URL. It is ""
// if the end depends on the request.
func (x *index) cacheKeyEnds() (ends []string) {
	for r, c := range x.all {
		for _, s := range r.Splits {
			end := "\x00" + c.keySpace(s.Pool)
			if len(c.settings.Headers)+len(c.settings.Cookies) > 0 {
				end = ""
			}
			if !slices.Contains(ends, end) {
				ends = append(ends, end)
			}
		}
	}
	return ends
}

// Many routes have only responses that may not be stored, each with a URL of its own, such
// as those of an API. A fetch for each would cost a fifth more than a request that passes.
// So after LongStreak of them, only one request in sampledMisses causes a fetch. The first
// response that can be stored ends this.
const (
	LongStreak    = 64
	sampledMisses = 16
)

// expectsNoObject reports whether a miss skips the fetch, because recent responses could
// not be stored.
func (c *RouteCache) expectsNoObject() bool {
	return c.streak.Load() >= LongStreak && rand.Uint32()%sampledMisses != 0
}

// observe counts the result of a fetch. None: the response was stored.
func (c *RouteCache) observe(reason httpcache.Reason) {
	n := c.streak.Load()
	switch {
	case reason == httpcache.None && n > 0:
		c.streak.Store(0)
	case reason != httpcache.None && n < LongStreak:
		c.streak.Add(1)
		c.last.Store(uint32(reason))
	}
}
