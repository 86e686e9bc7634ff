package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// A load says what the clients send, and what they expect. Its zero value fetches a body of 1 KiB over HTTP/1.
type load struct {
	client      client
	connections int  // 0: 32
	tls         bool // HTTP/2 and HTTP/3 always have it
	fresh       bool // each operation has a new connection
	count       int  // operations in a round; 0: as many as its time allows

	// The request. In target and fields, {n} is its number, {n1000} that number modulo 1 000, and {ip} one of 100 000 addresses.
	target    string // "": a page of the shop
	query     string // tells the origin how to respond; see origin.respond
	fields    string
	userAgent string
	referer   string
	cookies   string // "": browserCookies
	encodings string // "": all of a browser
	tokens    *tokens
	size      int // of an upload or a message

	body   string // names the site's body; "": small
	status []int  // nil: 200. With other statuses, the body is not compared
	has    string // a header field of each response
	any    bool   // the body is not the origin's
}

// A client is a protocol, and the operation that counts in it.
type client int

const (
	http1     client = iota // a request
	http2                   // a request
	http3                   // a request
	webSocket               // a message and its echo
	grpc                    // a message and its echo, on a stream
	events                  // a server-sent event
	echoes                  // bytes and their echo, through a listener without HTTP
	resting                 // a second without traffic, after some requests with HTTP/2
)

// A session is the connection or the stream of one client.
type session struct {
	operate func() error
	io.Closer
}

type result struct {
	operations, bytes int64
	cpu               time.Duration
}

// run opens the sessions, lets each of them operate once, and then measures for the length or the count.
func (s *subject) run(addr string, l load, length time.Duration) (r result, err error) {
	v := &visitors{load: l, addr: addr, site: s.site, next: &s.next}
	defer v.close()
	sessions := make([]session, cmp.Or(l.connections, 32))
	if l.tokens != nil { // before the sessions open, because signing can outlast their idle timeout
		l.tokens.prepare(int(s.next.Load()) + len(sessions) + l.count)
	}
	var opening errgroup.Group // side by side, so that no backlog of events waits for the first sessions
	for i := range sessions {
		opening.Go(func() (err error) {
			if sessions[i], err = v.open(i); err != nil {
				return err
			}
			return sessions[i].operate()
		})
	}
	if err := opening.Wait(); err != nil {
		return r, err
	}
	v.bytes.Store(0)
	var begun, done atomic.Int64
	end := time.Now().Add(length)
	more := func() bool {
		if l.count > 0 {
			return begun.Add(1) <= int64(l.count)
		}
		return time.Now().Before(end)
	}
	stuck := time.AfterFunc(length+time.Minute, v.close)
	before := s.CPU()
	err = rig.Repeat(len(sessions), more, func(i int) error {
		if n := done.Add(1); l.fresh {
			sessions[i].Close()
			next, err := v.open(int(n))
			if err != nil {
				return err
			}
			sessions[i] = next
		}
		return sessions[i].operate()
	})
	r = result{operations: done.Load(), bytes: v.bytes.Load(), cpu: s.CPU() - before}
	if !stuck.Stop() {
		err = errors.New("no response for a minute")
	}
	return r, err
}

// request returns the head of request number n.
func (l *load) request(n int64) string {
	method, fields := "GET", l.fields
	if l.size > 0 && l.client == http1 {
		method, fields = "POST", fields+fmt.Sprintf("Content-Length: %d\r\n", l.size)
	}
	if l.tokens != nil {
		fields += "Authorization: Bearer " + l.tokens.get(int(n)) + "\r\n"
	}
	target := cmp.Or(l.target, "/shop/items/42") + "?body=" + cmp.Or(l.body, "small") + l.query
	if l.body == "page" || l.body == "json" {
		target += "&variant=" + strconv.FormatInt(n%variants, 10)
	}
	if strings.Contains(target+fields, "{") {
		client := n * 7919 % 100_000
		r := strings.NewReplacer("{n}", strconv.FormatInt(n, 10), "{n1000}", strconv.FormatInt(n%1000, 10),
			"{ip}", fmt.Sprintf("10.%d.%d.%d", client>>16, client>>8&255, client&255))
		target, fields = r.Replace(target), r.Replace(fields)
	}
	return method + " " + target + " HTTP/1.1\r\nHost: " + cmp.Or(l.host(), siteName) + "\r\n" + driver.BrowserFields +
		"User-Agent: " + cmp.Or(l.userAgent, driver.BrowserName) +
		"\r\nReferer: " + cmp.Or(l.referer, "https://shop.example/shop/search?q=winter+boots&page=2") +
		"\r\nAccept-Encoding: " + cmp.Or(l.encodings, "gzip, deflate, br, zstd") + "\r\nCookie: " + cmp.Or(l.cookies, browserCookies) + "\r\n" + fields + "\r\n"
}

// host returns an address for scrapes, because lbd's admin listener rejects other names.
func (l *load) host() string {
	if l.target == "/metrics" {
		return "127.0.0.1"
	}
	return ""
}

const siteName = "shop.example"

// browserCookies are 15 cookies with 1.5 kB.
var browserCookies = strings.Join(generate(15, func() string { return word(4, 9) + "=" + word(90, 90) }), "; ")
