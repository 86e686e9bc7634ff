package cache

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// Explain implements proxy.Proxy.Explain.
func (ca *Cache) Explain(ctx context.Context, q api.CacheQuery) (api.CacheExplanation, error) {
	t := ca.Threads[0]
	done := make(chan *inquiry, 1)
	t.Loop.Post(func() { done <- t.inquire(&q) })
	select {
	case i := <-done:
		if i.err == nil {
			ca.Memory.list(i)
		}
		return i.out, i.err
	case <-ctx.Done():
		return api.CacheExplanation{}, fmt.Errorf("explain the cache: the event loop does not respond: %w", ctx.Err())
	}
}

// inquiry holds the information that the event loop gathers for Explain. `keys` lists all keys under which responses
// for the URL may be stored, and `own` is the key of the request being explained.
type inquiry struct {
	out  api.CacheExplanation
	err  error
	now  time.Time
	own  []byte
	keys [][]byte
}

var errNoListener = errors.New("explain the cache: the worker does not have this listener")

// RequestOf returns the request that q describes.
func RequestOf(q *api.CacheQuery) *l7.Request {
	req := &l7.Request{
		Method: q.Method, Scheme: q.Scheme, Host: q.Host, Target: q.Target, Version: l7.HTTP11, Listener: q.Listener, Client: q.Client,
		ServerName: q.SNI,
	}
	for _, name := range slices.Sorted(maps.Keys(q.Header)) {
		req.Header.Add(name, q.Header[name])
	}
	return req
}

// inquire works out what engine.Exchange.Begin and Reader.handle would do with the request in q.
func (t *thread) inquire(q *api.CacheQuery) *inquiry {
	i := &inquiry{now: t.Loop.Time(), out: api.CacheExplanation{Stored: []api.CacheObject{}}}
	if v := t.Engine.View.Load(); v == nil || v.Listeners[q.Listener] == nil {
		i.err = errNoListener
		return i
	}
	t.Inspect(RequestOf(q), func(x *engine.Exchange, err error) {
		switch c := t.cache.IndexOf(x.View.Snapshot).caches[x.Route]; {
		case err != nil:
			i.out.Verdict = "the request is rejected: " + err.Error()
		case x.Route == nil:
			i.out.Verdict = "no route matches"
		case c == nil:
			i.out.Verdict = "the route has no cache filter"
		default:
			r := c.newReader(x)
			r.explains = true
			r.explain(i)
			if x.Filters()[c.filterIndex].Skipped {
				i.answer(telemetry.CachePass, "the request skips the cache filter because of its when or unless")
			} else if x.SelectsByUser(append([]int{c.filterIndex}, c.selecting...)) {
				i.out.Verdict += "; a verified user may get another response, and only its Cache-Status tells which"
			}
		}
	})
	return i
}

// explain is a dry run of Reader.handle.
func (r *Reader) explain(i *inquiry) {
	if reason := r.bypassReason(); reason != httpcache.None {
		i.pass(reason, reason.Explain())
		return
	}
	err := r.prepare()
	url, _, _ := bytes.Cut(r.key, []byte{0})
	if err == nil {
		i.out.URL, i.out.Pool = string(url), r.x.Pool().Name
	}
	switch {
	case r.cache.picks: // Pick may block or have effects, and may depend on the Request phases, which a dry run leaves out
		i.out.Result = api.CacheUnknown
		i.out.Verdict = "the key contains the backend that a filter picks, and only a real request runs that filter. " +
			"Send one, and read its Cache-Status"
		return
	case err != nil:
		i.out.Verdict = "the request fails before it reaches the cache: " + err.Error()
		return
	case r.losesField():
		i.pass(httpcache.ProtectedBackend, httpcache.ProtectedBackend.Explain())
		return
	}
	i.keys = append(i.keys, bytes.Clone(r.key))
	for _, end := range r.thread.cache.IndexOf(r.x.View.Snapshot).KeyEnds {
		if key := append(bytes.Clone(url), end...); end != "" && !bytes.Equal(key, r.key) {
			i.keys = append(i.keys, key)
		}
	}
	o, state := r.find(i.now)
	i.own = bytes.Clone(r.key[:r.baseEnd])
	if !isStored(state) && r.query.OnlyIfCached() {
		i.out.Verdict = "the client accepts only a stored response (Cache-Control: only-if-cached), and gets a 504"
		return
	}
	switch state {
	case cachestore.Filling, cachestore.Whole:
		r.explainStored(i, o, state)
		o.Release()
	case cachestore.Fetching:
		i.answer(telemetry.CacheJoined, "another request is fetching the response, and this one waits for it")
	case cachestore.Refused:
		reason, until, _ := r.cache.Store.Refusal(r.key)
		i.pass(httpcache.Reason(reason),
			fmt.Sprintf("%s. Requests for the URL pass until %s, or until the backend sends a response that can be stored",
				r.explainReason(httpcache.Reason(reason)), until.UTC().Format(time.TimeOnly+" UTC")))
	default:
		r.explainMiss(i)
	}
}

// explainStored is a dry run of Reader.use.
func (r *Reader) explainStored(i *inquiry, o cachestore.Object, state cachestore.State) {
	if !r.load(o) {
		i.pass(httpcache.UncacheableBefore, "the stored response is damaged")
		return
	}
	ttl := r.stored.TTL(i.now)
	switch use := r.stored.Use(&r.query, i.now); {
	case r.isForOthers():
		i.pass(httpcache.Credentials, r.explainReason(httpcache.Credentials))
	case use == httpcache.Fresh:
		i.answer(telemetry.CacheHit, fmt.Sprintf("the stored response is fresh for another %d s", ttl))
	case use == httpcache.Stale:
		i.answer(telemetry.CacheStale,
			fmt.Sprintf("the stored response is stale for %d s, within its %d s of stale-while-revalidate: "+
				"it is served while the cache gets a new one", -ttl, r.stored.StaleRevalidate))
	case r.mayUseOnError(i.now):
		i.answer(telemetry.CacheStale, fmt.Sprintf("the stored response is stale for %d s, and the backend failed a moment ago", -ttl))
	case state == cachestore.Filling:
		i.pass(httpcache.NoLifetime, "the response that is being fetched is stale already")
	case ttl > 0:
		i.answer(telemetry.CacheRefreshed,
			"the client demands a new response (Cache-Control), so the backend has to confirm or replace the stored one")
	default:
		i.answer(telemetry.CacheRefreshed,
			fmt.Sprintf("the stored response is stale for %d s, so the backend has to confirm or replace it", -ttl))
	}
}

// explainMiss is a dry run of Reader.miss.
func (r *Reader) explainMiss(i *inquiry) {
	if reason := r.unfetchedReason(i.now); reason != httpcache.None {
		i.pass(reason, reason.Explain())
		return
	}
	text := "no response is stored, so the cache requests it from the backend"
	if reason, _, found := r.cache.Store.Refusal(r.key); found && reason != 0 {
		text += ". The last response could not be stored: " + r.explainReason(httpcache.Reason(reason))
		i.out.Reason = httpcache.Reason(reason).String()
	} else if r.cache.streak.Load() >= LongStreak {
		last := httpcache.Reason(r.cache.last.Load())
		text = fmt.Sprintf("no response is stored. The last %d responses of the route could not be stored (%s), "+
			"so only one of %d requests makes the cache fetch a response",
			LongStreak, last, sampledMisses)
		i.out.Reason = last.String()
	}
	if name := r.cache.policy.UnknownField(&r.query, r.vary.names); name != "" && r.cache.policy.HasLifetime() && !strings.Contains(text, name) {
		text += ". The header " + name + " may name a user, so the response is stored only if it states a lifetime"
	}
	i.answer(telemetry.CacheMiss, text)
}

func (i *inquiry) answer(result telemetry.CacheResult, text string) {
	i.out.Result, i.out.Verdict = telemetry.CacheResultNames[result], text
}

func (i *inquiry) pass(reason httpcache.Reason, text string) {
	i.answer(telemetry.CachePass, text)
	i.out.Reason = reason.String()
}

// list adds the stored responses to the inquiry. It runs outside the event loop, because long bodies have many slices.
func (m *sharedMemory) list(i *inquiry) {
	store, done := m.borrow()
	if store == nil {
		return
	}
	defer done()
	for _, base := range i.keys {
		o, state := store.Peek(base, i.now)
		if !isStored(state) {
			continue
		}
		var variants varyRecord
		if !variants.read(o.Head()) {
			i.add(o, state, base)
			o.Release()
			continue
		}
		o.Release()
		for _, hash := range variants.hashes {
			if o, state := store.Peek(variantKey(base, hash), i.now); isStored(state) {
				i.add(o, state, base)
				o.Release()
			}
		}
	}
}

// add adds a description of a stored response to the inquiry. base is the response's key without the variant hash.
func (i *inquiry) add(o cachestore.Object, state cachestore.State, base []byte) {
	var r Reader
	if !r.load(o) {
		return
	}
	parts := strings.Split(string(base), "\x00") // URL, pool, digest of the filters, fields and cookies
	fields, origin := l7.Header(r.fields), originOf(base)
	out := api.CacheObject{
		Selected: bytes.Equal(o.Key(), i.own), Pool: parts[1], Key: parts[3:], Vary: variantText(o.Head()),
		Status: int(r.stored.Status), Length: o.Length(), Complete: state == cachestore.Whole, Hits: o.Hits(), Fetched: o.Fetched().UTC(),
		ETag: fields.Get("etag"), LastModified: fields.Get("last-modified"),
		Age: r.stored.Age(i.now), TTL: r.stored.TTL(i.now), StaleRevalidate: int64(r.stored.StaleRevalidate),
		StaleError: int64(r.stored.StaleError),
	}
	if out.Length < 0 && out.Complete {
		out.Length = o.Size()
	}
	out.StoredBytes, out.StoredSlices, out.Slices = o.Stored()
	out.Tags = slices.DeleteFunc(httpcache.AppendTags(nil, origin, r.fields),
		func(tag string) bool { return strings.HasPrefix(tag, origin+" ") })
	i.out.Stored = append(i.out.Stored, out)
}

// variantText returns the request fields that select a stored response, one field per string. It hides credentials.
func variantText(head []byte) (fields []string) {
	length := int(binary.LittleEndian.Uint16(head[lengthAt:]))
	names, values, _ := strings.Cut(string(head[variantAt:variantAt+length]), "\n")
	if names == "" {
		return nil
	}
	for name := range strings.SplitSeq(names, ",") {
		var value string
		value, values, _ = strings.Cut(values, "\n")
		value = strings.Trim(value, "=,")
		switch {
		case value == "":
			value = "(none)"
		case name == "cookie" || name == "authorization":
			value = "(hidden)"
		}
		fields = append(fields, name+": "+value)
	}
	return fields
}
