package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"
)

// stallLimit is the longest time that a client waits for the head or the next byte.
const stallLimit = 20 * time.Second

var (
	errStalled = fmt.Errorf("no byte for %v", stallLimit)
	errLeft    = errors.New("the client left")
)

// A client executes one operation at a time.
type client struct {
	*run
	random   *rand.Rand
	activity string // names the operation in reports
	body     []byte // the last response body, whose buffer is reused
	decoder  decoder
}

// A request is what a client sends, and how it reads the response.
type request struct {
	*resource
	method, query  string
	node, link     int
	protocol       protocol
	user, language int
	isSticky       bool   // it has lbd's sticky cookie, once lbd has set one
	sharesName     bool   // the user's cookie has the same name as the sticky one
	userField      string // the header that names the user in place of a cookie, or ""
	header         http.Header
	held           int64 // the version that a condition names

	step       int           // bytes per read, with a pause after each; 0: no limit
	leaveAfter time.Duration // 0: never
	leaveAt    int           // bytes of the body; 0: never
	interlude  func()        // runs after the first read
}

// An exchange is a request with its result.
type exchange struct {
	request
	began, exposed time.Time // see link.send
	oldest         int64     // the oldest version that was permitted at began
	response       *http.Response
	body           []byte
	err            error
}

// do sends a request, and reports the oracle's verdict. The result is valid until the next call.
func (c *client) do(q request) (_ *exchange, good bool) {
	serial := c.serial.Add(1)
	if cookies := c.cookies(&q, serial); cookies != "" {
		q.header.Set("Cookie", cookies)
	}
	if q.user != 0 && q.userField != "" {
		q.header.Set(q.userField, fmt.Sprint(q.user))
	}
	if q.language != 0 {
		q.header.Set("Accept-Language", fmt.Sprint("x-", q.language))
	}
	x := &exchange{request: q, began: time.Now(), oldest: q.resource.oldest[q.node].Load()}
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	if q.leaveAfter > 0 {
		defer time.AfterFunc(q.leaveAfter, func() { cancel(errLeft) }).Stop()
	}
	watchdog := time.AfterFunc(stallLimit, func() { cancel(errStalled) })
	x.err = c.transfer(ctx, x, watchdog)
	watchdog.Stop()
	if x.err != nil && ctx.Err() != nil {
		x.err = context.Cause(ctx)
	}
	c.takeStickyCookie(x)
	v := c.judge(x)
	if v != nil {
		c.report(v.kind, c.activity, v.text+x.describe())
	}
	return x, v == nil && x.err == nil
}

// stickyPrefix begins the cookie that lbd sets.
const stickyPrefix = "edge="

// cookies returns the Cookie field of a request. A user's cookie is different in each request.
func (c *client) cookies(q *request, serial int64) string {
	var all []string
	if sticky, isSet := c.sticky.Load().(string); isSet && q.isSticky {
		all = append(all, sticky)
	}
	if q.user != 0 && q.userField == "" {
		prefix := "sid="
		if q.sharesName {
			prefix = stickyPrefix
		}
		all = append(all, fmt.Sprintf("%s%d.%d", prefix, q.user, serial))
	}
	return strings.Join(all, "; ")
}

// takeStickyCookie keeps lbd's cookie for later requests, and removes it from the response. The origin sets no cookie
// on the route with sticky sessions.
func (c *client) takeStickyCookie(x *exchange) {
	if x.response == nil || !x.policy.usesTTL() {
		return
	}
	if cookie, _, _ := strings.Cut(x.response.Header.Get("Set-Cookie"), ";"); strings.HasPrefix(cookie, stickyPrefix) {
		c.sticky.Store(cookie)
		x.response.Header["Set-Cookie"] = x.response.Header["Set-Cookie"][1:]
	}
}

func (c *client) transfer(ctx context.Context, x *exchange, watchdog *time.Timer) error {
	req, err := http.NewRequestWithContext(ctx, x.method, x.url()+x.query, nil)
	if err != nil {
		return err
	}
	req.Header = x.header
	links := c.cluster.nodes[x.node].links[x.link]
	x.response, x.exposed, err = links[x.protocol].send(req)
	if err != nil {
		return err
	}
	defer x.response.Body.Close()
	if x.response.StatusCode == http.StatusNotModified {
		return nil // over HTTP/2, net/http reports a cut body if a 304 has Content-Length
	}
	x.body = c.body[:0]
	defer func() { c.body = x.body }()
	for interlude := x.interlude; ; interlude = nil {
		x.body = slices.Grow(x.body, 32<<10)
		free := x.body[len(x.body):cap(x.body)]
		if x.step > 0 {
			free = free[:min(x.step, len(free))]
		}
		watchdog.Reset(stallLimit)
		n, err := x.response.Body.Read(free)
		x.body = x.body[:len(x.body)+n]
		switch {
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		case len(x.body) > 2*x.size+sliceSize:
			return nil // the oracle rejects the length
		case x.leaveAt > 0 && len(x.body) >= x.leaveAt:
			return errLeft
		case interlude != nil:
			watchdog.Stop()
			interlude()
		case x.step > 0:
			time.Sleep(2 * time.Millisecond)
		}
	}
}

// describe returns the lines that follow a violation.
func (x *exchange) describe() string {
	text := fmt.Sprintf("\n    request at %s: %s %s%s to node %d over %v, %v, %d bytes per read\n    resource: %+v, "+
		"versions %d to %d permitted",
		x.began.Format("15:04:05.000"), x.method, x.url(), x.query, x.node, x.protocol, x.header,
		x.step, x.traits, x.oldest, x.version.Load())
	if x.response != nil {
		text += fmt.Sprintf("\n    response: %d %v", x.response.StatusCode, x.response.Header)
	}
	return text + fmt.Sprintf("\n    end after %v: %d bytes, error %v",
		time.Since(x.began).Round(100*time.Microsecond), len(x.body), x.err) + x.history(x.began)
}
