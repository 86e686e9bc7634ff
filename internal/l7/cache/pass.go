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

// Response is the cache filter's Response phase, which handles requests that bypassed the cache. Such a request, a POST
// for example, may have invalidated stored responses. Its own response then waits until the other nodes confirm the
// invalidations, and Response returns true.
func (c *RouteCache) Response(x *engine.Exchange) (taken bool) {
	c.protectDroppedCookies(x.Session.Request, x.Session.Response)
	r, _ := x.Responder.(*Reader)
	if r == nil || r.result != telemetry.CachePass {
		return false
	}
	res := x.Session.Response
	if !r.invalidation.done || len(c.inner.Response) > 0 {
		// Check for invalidations here too: a filter after the cache may have produced the response, or changed its
		// Location.
		r.Observe(res)
	}
	if r.reason == httpcache.UncacheableBefore {
		r.endRefusal(res)
	} else if r.reason == httpcache.Credentials {
		r.noteLoss()
	}
	if c.settings.Status {
		res.Header.Add("Cache-Status", passStatus[r.reason])
	}
	return r.awaitsInvalidation()
}

// protectDroppedCookies keeps a backend from overwriting a cookie that the cache removed from the request. It deletes
// any Set-Cookie field for such a cookie. For example, many frameworks start a new session when they see no session
// cookie. The new cookie would sign the user out.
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

// endRefusal lets a key be cached again. After a response that cannot be stored, requests for its key bypass the cache
// for a while. res is the response to such a request. If res could have been stored, endRefusal ends that period early,
// so that the next request fetches and stores the response.
func (r *Reader) endRefusal(res *l7.Response) {
	if r.isGuarded && !r.x.HasMissedFolder() || !r.cache.policy.MayStore(res.Header) { // a guarded key holds no file
		return
	}
	now := r.thread.Loop.Time()
	response := httpcache.Response{Status: res.Status, Fields: res.Header, Length: res.Length, Asked: now, Received: now}
	switch _, reason := r.cache.policy.Store(&r.query, &response); reason {
	case httpcache.None:
		r.cache.observe(httpcache.None)
		r.cache.Store.Accept(r.key)
	case httpcache.Credentials:
		r.noteLoss()
	}
}

// passStatus maps each reason to the Cache-Status value for requests that bypass the cache.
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

// cacheKeyEnds lists the suffixes that can follow the URL in a cache key, across all routes and pools. If a route adds
// header fields, cookies or backends to its keys, its suffix is not known in advance, and is listed as "".
func (x *index) cacheKeyEnds() (ends []string) {
	for r, c := range x.all {
		for _, s := range r.Splits {
			end := "\x00" + c.keySpace(x.snapshot, s.Pool)
			if len(c.settings.Headers)+len(c.settings.Cookies) > 0 || c.picks {
				end = ""
			}
			if !slices.Contains(ends, end) {
				ends = append(ends, end)
			}
		}
	}
	return ends
}

// On many routes, such as APIs, no response may be stored and every request has a different URL. Starting a fetch for
// each would cost a fifth more than bypassing the cache. So after LongStreak unstorable responses in a row, only one
// request in sampledMisses starts a fetch. The first storable response ends this sampling.
const (
	LongStreak    = 64
	sampledMisses = 16
)

// expectsNoObject reports whether a miss skips the fetch, because recent responses could
// not be stored.
func (c *RouteCache) expectsNoObject() bool {
	return c.streak.Load() >= LongStreak && rand.Uint32()%sampledMisses != 0
}

// observe counts the result of a fetch. A reason of None means that the response was stored.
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
