package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// An exchange is a request with its expected response. Its unique ID determines each byte of both bodies.
type exchange struct {
	id           uint64
	route        string // first segment of the path, which selects the pool
	manner       string
	size, upload int  // bytes of the response and of the request
	chunked      bool // the request has no length
}

// The manners of a response.
const (
	now     = "now"
	late    = "late"
	halves  = "halves"  // chunked, with a pause
	trailer = "trailer" // chunked, with a trailer
	hints   = "hints"   // after a 103
)

// domain is that of all requests, and the server name of rig.DialQUIC.
const domain = "lab.example"

var lastID atomic.Uint64

// newExchange returns a GET. The ID after its own is that of an upload.
func newExchange(manner string, size int) exchange {
	return exchange{id: lastID.Add(2), route: "app", manner: manner, size: size}
}

// usual returns exchange n of a connection. nginx and HAProxy support all of them.
func usual(n int) exchange {
	switch n % 10 {
	case 3:
		return newExchange(late, 100)
	case 5:
		return newExchange(halves, 5000)
	case 7:
		x := newExchange(now, 20000)
		x.upload = x.size
		return x
	case 9:
		return newExchange(now, 100000)
	}
	return newExchange(now, 100)
}

func (x exchange) path() string { return fmt.Sprintf("/%s/%s/%d/%d", x.route, x.manner, x.id, x.size) }

func (x exchange) request(ctx context.Context) *http.Request {
	r, _ := http.NewRequestWithContext(ctx, "GET", "https://"+domain+x.path(), nil) // the URL is valid
	if x.upload > 0 {
		r.Method, r.Body = "POST", io.NopCloser(&rig.Pattern{ID: x.id + 1, Size: x.upload})
		r.Header.Set("X-Upload", strconv.Itoa(x.upload))
		if !x.chunked {
			r.ContentLength = int64(x.upload)
		}
	}
	return r
}

// roundTrip sends the request, and verifies the response.
func (x exchange) roundTrip(c http.RoundTripper, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return x.check(c.RoundTrip(x.request(ctx)))
}

// check returns rig.ErrWrong for a response that does not belong to the request, and errLast for a
// correct one that ends its connection.
func (x exchange) check(res *http.Response, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", x.path(), err)
	}
	defer res.Body.Close()
	if err := x.compare(res); err != nil {
		return fmt.Errorf("%s: %s %v: %w", x.path(), res.Status, res.Header, err)
	}
	if res.Close {
		return errLast
	}
	return nil
}

func (x exchange) compare(res *http.Response) error {
	id := strconv.FormatUint(x.id, 10)
	if res.StatusCode != http.StatusOK || res.Header.Get("X-Id") != id {
		text, _ := io.ReadAll(io.LimitReader(res.Body, 200))
		if res.StatusCode >= 500 {
			return fmt.Errorf("%q", text)
		}
		return fmt.Errorf("%w: %q", rig.ErrWrong, text)
	}
	if err := verify(res.Body, x.id, x.size); err != nil {
		return err
	}
	if x.manner == trailer && res.Trailer.Get("X-End") != id {
		return fmt.Errorf("%w: trailer %v", rig.ErrWrong, res.Trailer)
	}
	return nil
}

func verify(body io.Reader, id uint64, size int) error {
	return (&rig.Pattern{ID: id, Size: size}).Check(body, make([]byte, min(size+1, 32<<10)))
}
