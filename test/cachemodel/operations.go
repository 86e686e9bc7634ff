package main

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

// operate executes the operation with this number.
func (c *client) operate(n int64) {
	if n%c.scriptEvery == 0 {
		s := c.scripts[int(n/c.scriptEvery)%len(c.scripts)]
		if n/c.scriptEvery/int64(len(c.scripts))%s.rounds == 0 {
			c.activity = s.name
			s.play(c)
			return
		}
	}
	c.activity = "random traffic"
	r := c.randomResource()
	switch dice := c.random.IntN(2000); {
	case dice == 0:
		c.purge(r)
	case dice < 25, dice < 200 && r.size > sliceSize/2:
		c.post(c.plain(r))
	default:
		c.do(c.randomRequest(r))
	}
}

// randomResource prefers small resources, which are cheap, and the first ones of a group, so that requests collide.
func (c *client) randomResource() *resource {
	group := c.site.small
	switch dice := c.random.IntN(1000); {
	case dice < 3:
		group = c.site.large
	case dice < 20:
		group = c.site.medium
	}
	x := c.random.Float64()
	return group[int(x*x*x*float64(len(group)))]
}

// plain returns the GET of a stranger.
func (c *client) plain(r *resource) request {
	return request{resource: r, method: http.MethodGet, header: http.Header{}, node: c.random.IntN(c.nodes),
		link:     c.random.IntN(linksPerNode),
		protocol: pick(c.random, http1, http1, http1, http1, http1, http1, http1, http2, http2Narrow, http3)}
}

func (c *client) randomRequest(r *resource) request {
	q, one := c.plain(r), func(in int) bool { return c.random.IntN(in) == 0 }
	q.user, q.language = pick(c.random, 0, 0, 0, 1, 2, 3), c.random.IntN(3)
	if r.policy.usesTTL() {
		q.isSticky, q.sharesName = one(2), one(2)
		if one(2) {
			q.userField = pick(c.random, userFields...)
		}
	}
	if one(50) {
		q.language = c.random.IntN(50) // more variants than the cache keeps
	}
	if encodings := pick(c.random, "", "", "", "gzip", "gzip", "gzip", "br", "gzip;q=0"); encodings != "" {
		q.header.Set("Accept-Encoding", encodings)
	}
	if one(8) || r.size > sliceSize && !one(3) {
		q.header.Set("Range", c.randomRange(r.size))
	}
	if one(5) {
		c.addCondition(&q)
	}
	if one(50) {
		q.method = http.MethodHead
		q.header.Del("Range")
	}
	switch large := r.size > 16<<10; {
	case one(500):
		q.leaveAfter = time.Duration(1 + c.random.Int64N(int64(10*time.Millisecond)))
	case large && one(10):
		q.leaveAt = 1 + c.random.IntN(r.size)
	case large && one(5):
		q.step = max(r.size/100, 4<<10) + c.random.IntN(16<<10)
	}
	return q
}

func (c *client) randomRange(size int) string {
	from := c.random.IntN(size)
	if size > sliceSize && c.random.IntN(3) == 0 {
		from = max(0, from/sliceSize*sliceSize-c.random.IntN(2))
	}
	switch c.random.IntN(10) {
	case 0:
		return "bytes=0-1" // the probe of media players
	case 1:
		return fmt.Sprintf("bytes=%d-", from)
	case 2:
		return fmt.Sprintf("bytes=-%d", 1+from)
	case 3:
		return fmt.Sprintf("bytes=%d-", size+c.random.IntN(2*maxGrowth)) // around the end
	}
	return fmt.Sprintf("bytes=%d-%d", from, from+c.random.IntN(min(size, 2*sliceSize)))
}

// addCondition names the current or the previous version.
func (c *client) addCondition(q *request) {
	q.held = q.version.Load() - c.random.Int64N(2)
	name, value := "If-None-Match", q.etag(q.stampFor(q.held, q.user, q.language), c.random.IntN(backends))
	if q.validator == lastModified {
		name, value = "If-Modified-Since", modified(q.held)
	}
	if c.random.IntN(2) == 0 && q.header.Get("Range") != "" && q.validator != weak {
		name = "If-Range"
	}
	if value != "" {
		q.header.Set(name, value)
	}
}

// post changes the resource of a request. Once lbd has responded, it may serve no older version.
func (c *client) post(q request) {
	q.method = http.MethodPost
	q.header = http.Header{"Idempotency-Key": nil} // net/http repeats it if an upgrade closes an idle connection
	x, good := c.do(q)
	if !good || x.response.StatusCode != http.StatusNoContent {
		return
	}
	s, _ := parseStamp(x.response.Header.Get("X-Stamp")) // the oracle has checked it
	q.record(visit{note: fmt.Sprintf("node %d acknowledged a POST", q.node), stamp: s})
	for node := range c.nodes {
		if node == q.node || c.lag == 0 {
			q.expire(node, s.version)
		} else {
			time.AfterFunc(c.lag, func() { q.expire(node, s.version) })
		}
	}
}

// purge changes a resource without a request, and purges it.
func (c *client) purge(r *resource) {
	version := r.version.Add(1)
	p := pick(c.random, api.CachePurge{URL: r.url()}, api.CachePurge{Tag: r.tag()}, api.CachePurge{Prefix: r.url()})
	// A busy machine or an upgrade can make a purge time out, and then it promises nothing.
	if c.cluster.purge(c.random.IntN(c.nodes), p) != nil {
		c.excused.Add(1)
		return
	}
	scope, _ := p.Scope()
	r.record(visit{note: "purged " + scope, stamp: r.stampFor(version, 0, 0)})
	for node := range c.nodes {
		r.expire(node, version)
	}
}

// A script produces an order of events that is rare in random traffic. The oracle's rules are the same.
type script struct {
	name   string
	play   func(*client)
	rounds int64 // it plays in one of this many rounds, because of its cost
}

var scripts = []script{
	{"overtaken revalidation", (*client).overtakeRevalidation, 1},
	{"broken compressed fetch", (*client).breakCompressedFetch, 1},
	{"small window", (*client).readThroughSmallWindow, 1},
	{"eviction during a download", (*client).evictDuringDownload, 4},
	{"visitor with a sticky cookie", (*client).visitWithStickyCookie, 1},
	{"request before the publication", (*client).askTooEarly, 1},
}

// fork returns a client for a concurrent part of the operation.
func (c *client) fork() *client {
	return &client{run: c.run, activity: c.activity, random: rand.New(rand.NewPCG(c.random.Uint64(), 0))}
}

// overtakeRevalidation lets a POST and a stranger's GET pass the slow revalidation of a user. Other requests
// wait for the origin when the response of that revalidation arrives.
func (c *client) overtakeRevalidation() {
	const slow = 200 * time.Millisecond
	q := c.plain(pick(c.random, c.site.revalidated...))
	q.protocol = pick(c.random, http2, http3) // one connection, and so one worker
	c.do(q)
	arrived, ended := make(chan struct{}), make(chan struct{})
	q.scripted.Store(&behaviour{delay: slow, arrived: arrived})
	user, other := q, c.fork()
	user.user, user.header = 1, http.Header{}
	go func() {
		defer close(ended)
		other.do(user)
	}()
	select {
	case <-arrived:
	case <-ended:
	}
	c.post(q)
	c.do(q)
	<-ended
	var bystanders sync.WaitGroup
	for range 8 {
		b, other := c.plain(pick(c.random, c.site.revalidated...)), c.fork()
		b.user, b.node, b.link, b.protocol = 2, q.node, q.link, q.protocol
		b.scripted.Store(&behaviour{delay: slow})
		bystanders.Go(func() { other.do(b) })
	}
	bystanders.Wait()
}

// breakCompressedFetch closes the origin's connection when the client has a part of a compressed body.
func (c *client) breakCompressedFetch() {
	q := c.plain(pick(c.random, c.site.zipped...))
	c.post(q)
	q.scripted.Store(&behaviour{pause: 50 * time.Millisecond, fault: closeLate})
	q.header.Set("Accept-Encoding", "gzip")
	c.do(q)
}

// readThroughSmallWindow returns the window of a response that is not stored in small steps.
func (c *client) readThroughSmallWindow() {
	q := c.plain(pick(c.random, c.site.unstored...))
	q.protocol, q.user, q.step = http2Narrow, 1, pick(c.random, 8<<10, 16<<10)
	c.do(q)
}

// evictDuringDownload replaces the content of the memory while a client pauses in a body that no second
// fetch can repeat.
func (c *client) evictDuringDownload() {
	const fillers = 40 // objects of 1 MiB each
	q, other := c.plain(pick(c.random, c.site.unrepeatable...)), c.fork()
	c.post(q)
	q.protocol = http2Narrow
	q.interlude = func() {
		for i, began := 0, time.Now(); i < fillers && time.Since(began) < stallLimit/4; i++ {
			filler := other.plain(c.site.filler[0])
			filler.node, filler.protocol, filler.query = q.node, http1, fmt.Sprint("?", c.random.Uint64())
			other.do(filler)
		}
	}
	c.do(q)
}

// newPage returns the GET of a stranger for a URL that nobody else requests, and to which the ttl applies.
func (c *client) newPage() request {
	q := c.plain(pick(c.random, c.site.pages...))
	q.query = fmt.Sprint("?", c.random.Uint64())
	return q
}

// visitWithStickyCookie repeats a request whose only cookie is lbd's, until it is a hit. The second request usually is,
// but the cache may evict the page, or skip misses after many responses that it could not store.
func (c *client) visitWithStickyCookie() {
	const tries = 500
	c.do(c.newPage()) // sets the cookie
	q := c.newPage()
	q.isSticky = true
	for try := 1; ; try++ {
		x, good := c.do(q)
		if !good || x.isHit() {
			return
		}
		if try == tries {
			c.report(notStored, c.activity, fmt.Sprintf("no hit in %d requests", tries)+x.describe())
			return
		}
	}
}

// askTooEarly requests a page that does not exist yet, and again when it does. Nobody purges the 404.
func (c *client) askTooEarly() {
	q := c.newPage()
	q.header.Set(tooEarly, "1")
	c.do(q)
	q.header = http.Header{}
	c.do(q)
}
