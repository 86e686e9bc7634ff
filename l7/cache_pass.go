package l7

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cirque-lb/lb/l7/cachestore"
	"github.com/cirque-lb/lb/l7/httpcache"
)

// passedResponse is the Response phase of the filter cache for requests that pass: the cache
// has no stored response for them, and does not store the new one.
func passedResponse(s *Session, res *Response) error {
	r := s.exchange.cache
	if r == nil || r.result != cachePass {
		return nil
	}
	for _, purge := range r.purges {
		if err := s.exchange.thread.proxy.invalidate(purge); err != nil {
			s.exchange.thread.proxy.log.Error("cannot remove the stored responses that a request invalidated", "err", err)
		}
	}
	if r.reason == httpcache.UncacheableBefore {
		r.endRefusal(res)
	}
	if r.cache.settings.Status {
		res.Header.Add("Cache-Status", passStatus[r.reason])
	}
	return nil
}

// invalidation is a purge that a request caused.
type invalidation struct {
	nodePurge
	elsewhere bool // this node stores no response that it concerns
}

func (p *Proxy) invalidate(purge invalidation) error {
	if !purge.elsewhere {
		if err := p.cache.purge(context.Background(), purge.Purge, false); err != nil {
			return err
		}
	}
	removed, err := p.purgeNodes(context.Background(), purge.nodePurge)
	if !removed || !purge.IfStored {
		return err
	}
	// A node without the response has ignored the purge. It may have copied the response from its
	// owner before that got the purge.
	if purge.elsewhere {
		err = errors.Join(err, p.cache.purge(context.Background(), purge.Purge, false))
	}
	if err == nil {
		_, err = p.purgeNodes(context.Background(), purge.nodePurge)
	}
	return err
}

// endRefusal lets the next request fetch and store the response of a key, although an earlier
// one could not be stored, if this one could be.
func (r *cacheReader) endRefusal(res *Response) {
	if !r.cache.policy.MayStore(res.Header) {
		return
	}
	now := r.x.thread.loop.Time()
	response := httpcache.Response{Status: res.Status, Fields: res.Header, Length: res.Length, Asked: now, Received: now}
	if _, reason := r.cache.policy.Store(&r.query, &response); reason == httpcache.None {
		r.cache.observe(httpcache.None)
		r.cache.store.Accept(r.key)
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

// invalidates reports whether the response to a request that passed makes stored ones
// unusable (RFC 9111 section 4.4). Then the Response phase of the cache, which removes them,
// has to run off the loop.
func (x *exchange) invalidates(res *Response) bool {
	r := x.cache
	if r == nil || r.result != cachePass || !httpcache.Invalidates(x.session.Request.Method, res.Status) {
		return false
	}
	req := x.session.Request
	if len(r.cache.upstream) > 0 && r.edit() != nil {
		return false
	}
	targets := httpcache.AppendInvalidated([]string{r.target()}, x.session.Scheme(), req.hostOrLocal(), r.target(), res.Header)
	r.purges = r.purges[:0]
	shared := x.thread.proxy.sharesPurges()
	anyHost := x.session.Trusted() || r.forwardedHost() != "" // X-Forwarded-Host may be in the key
	for _, target := range targets {
		url := r.appendURL(nil, target)
		stored := anyHost || x.view.stores(r.cache.store, url, x.thread.loop.Time())
		if stored || shared {
			purge := nodePurge{cachestore.Purge{Scope: cachestore.ScopeURL, Text: string(url)}, !anyHost}
			r.purges = append(r.purges, invalidation{purge, !stored})
		}
	}
	origin := string(r.appendURL(nil, ""))
	for _, tag := range httpcache.AppendInvalidatedGroups(nil, origin, res.Header) {
		r.purges = append(r.purges, invalidation{nodePurge: nodePurge{Purge: cachestore.Purge{Scope: cachestore.ScopeTag, Text: tag}}})
	}
	return len(r.purges) > 0
}

// cacheKeyEnds returns, for each cache, the end of its keys, which follows the URL. It is ""
// if the end depends on the request.
func cacheKeyEnds(routes []*Route) (ends []string) {
	for _, r := range routes {
		if r.cache == nil {
			continue
		}
		for _, s := range r.splits {
			end := "\x00" + r.cache.keySpace(s.pool)
			if len(r.cache.settings.Headers)+len(r.cache.settings.Cookies) > 0 {
				end = ""
			}
			if !slices.Contains(ends, end) {
				ends = append(ends, end)
			}
		}
	}
	return ends
}

// stores reports whether a route may have stored something for a URL. Most requests that
// change something concern URLs without a stored response, and every purge costs the
// readers of all objects a comparison.
func (v *view) stores(store *cachestore.Store, url []byte, now time.Time) bool {
	for _, end := range v.keyEnds {
		if end == "" {
			return true
		}
		key := append(url, end...)
		o, state := store.Find(key, now)
		if isStored(state) {
			o.Release()
		}
		if state != cachestore.Missing && state != cachestore.Refused || store.OnDisk(key) {
			return true
		}
		if store.Progress(append(key, userMark...), now).Running() {
			return true
		}
	}
	return false
}

// Many routes have only responses that may not be stored, each with a URL of its own, such
// as those of an API. A fetch for each would cost a fifth more than a request that passes.
// So after longStreak of them, only one request in sampledMisses causes a fetch. The first
// response that can be stored ends this.
const (
	longStreak    = 64
	sampledMisses = 16
)

// expectsNoObject reports whether a miss skips the fetch, because recent responses could
// not be stored.
func (c *routeCache) expectsNoObject() bool {
	return c.streak.Load() >= longStreak && rand.Uint32()%sampledMisses != 0
}

// observe counts the result of a fetch. None: the response was stored.
func (c *routeCache) observe(reason httpcache.Reason) {
	n := c.streak.Load()
	switch {
	case reason == httpcache.None && n > 0:
		c.streak.Store(0)
	case reason != httpcache.None && n < longStreak:
		c.streak.Add(1)
		c.last.Store(uint32(reason))
	}
}
