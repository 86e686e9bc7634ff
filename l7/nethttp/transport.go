package nethttp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"sync"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/cirque-lb/lb/internal/l7/bridge"
	"github.com/cirque-lb/lb/l7"
)

// Transport returns a round tripper that sends requests to a pool, with the pool's balancer, health checks, connections,
// limits and metrics. The pool is looked up for each request, so it need not exist yet, and Transport is cheap to call.
//
// A request's context must derive from that of a request to a [Handler]; use context.WithoutCancel for work that
// outlasts the handler. The request gets the timeouts and retries of that handler's route, and counts in the shares of
// its client. No filter runs for it. The client's line in the access log names the pool and backend that were used last.
//
// Requests for the same client request prefer healthy backends that it has not tried yet; the proxy remembers the last
// 32. So a handler can fail over by sending its request again. A hash key or a sticky session still keeps its backend.
//
// The pool decides on the address and on TLS, so the URL's scheme is not used, and its host only supplies the Host
// field. For example, a redirect to another host that an http.Client follows goes to the same pool. The transport adds
// no Accept-Encoding, User-Agent or forwarding fields.
//
// If the pool yields no response, or only a part of one, the error is an *l7.Error. Close each body. After the
// client's request has ended, a long body that nobody reads times out as it would for a client.
func Transport(pool string) http.RoundTripper { return transport(pool) }

type transport string

// continueTimeout is how long a body waits for a 100, as in http.DefaultTransport.
const continueTimeout = time.Second

var errUnsendable = errors.New("nethttp: cannot send the request")

func (pool transport) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx := r.Context()
	stream, err := pool.open(r)
	if err != nil {
		if r.Body != nil {
			r.Body.Close()
		}
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { stream.Cancel(context.Cause(ctx)) })
	proceed := startUpload(stream, r)
	head, err := finalHead(ctx, stream, proceed)
	proceed(err == nil && head.Status < 300)
	if err != nil {
		stop()
		stream.Cancel(err)
		return nil, err
	}
	res := toResponse(head, r)
	switch {
	case head.Status == http.StatusSwitchingProtocols:
		stop() // as in net/http, the connection now belongs to the caller
		res.Body = tunnel{stream}
	case r.Method == http.MethodHead:
		stop()
		res.Body = http.NoBody
	default:
		res.Body = &responseBody{stream: stream, response: res, stop: stop}
	}
	return res, nil
}

func (pool transport) open(r *http.Request) (*bridge.Stream, error) {
	c := connOf(r.Context())
	if c == nil {
		return nil, fmt.Errorf("%w to pool %q: its context does not come from a route's handler; "+
			"use http.NewRequestWithContext(r.Context(), ...)", errUnsendable, pool)
	}
	if err := context.Cause(r.Context()); err != nil {
		return nil, err
	}
	req, err := fromRequest(r, string(pool))
	if err != nil {
		return nil, fmt.Errorf("%w to pool %q: %w", errUnsendable, pool, err)
	}
	return c.call.Pools.Send(string(pool), req), nil
}

// finalHead reports interim responses to the request's trace, from which a ReverseProxy forwards them.
func finalHead(ctx context.Context, stream *bridge.Stream, proceed func(bool)) (*l7.Response, error) {
	for {
		head, err := stream.NextHead()
		if err != nil || head.Status >= 200 || head.Status == http.StatusSwitchingProtocols {
			return head, err
		}
		if trace := httptrace.ContextClientTrace(ctx); trace != nil && trace.Got1xxResponse != nil {
			if err := trace.Got1xxResponse(head.Status, textproto.MIMEHeader(toHeader(head.Header))); err != nil {
				return nil, err
			}
		}
		if head.Status == http.StatusContinue {
			proceed(true)
		}
	}
}

// startUpload sends the body on a goroutine. After Expect: 100-continue, the first call of proceed decides whether to.
func startUpload(stream *bridge.Stream, r *http.Request) (proceed func(bool)) {
	if !hasBody(r) {
		return func(bool) {}
	}
	var once sync.Once
	proceed = func(wanted bool) {
		once.Do(func() {
			go func() {
				defer r.Body.Close()
				if !wanted {
					return
				}
				if err := upload(stream, r); err != nil {
					stream.Cancel(err)
				}
			}()
		})
	}
	if httpguts.HeaderValuesContainsToken(r.Header["Expect"], "100-continue") {
		time.AfterFunc(continueTimeout, func() { proceed(true) })
	} else {
		proceed(true)
	}
	return proceed
}

// upload holds back the last piece of a body with a ContentLength until the body has really ended. So a body that is
// longer, or that fails a check at its end, never looks complete to the backend.
func upload(stream *bridge.Stream, r *http.Request) error {
	p := buffers.Get()
	defer buffers.Put(p)
	for total, hasLength := int64(0), r.ContentLength > 0; ; {
		n, err := r.Body.Read(p)
		total += int64(n)
		if hasLength && total == r.ContentLength && err == nil {
			var extra int64
			extra, err = io.CopyN(io.Discard, r.Body, 1)
			total += extra
		}
		isLong, isShort := total > r.ContentLength, total < r.ContentLength && err == io.EOF
		switch {
		case hasLength && (isLong || isShort):
			return fmt.Errorf("%w: ContentLength is %d, but Body has another length", errUnsendable, r.ContentLength)
		case err == io.EOF:
			trailers, err := fromHeader(r.Trailer)
			if err == nil {
				stream.Finish(p[:n], io.EOF, trailers)
			}
			return err
		case err != nil:
			return err
		}
		if _, err := stream.Write(p[:n]); err != nil {
			return err
		}
	}
}

type responseBody struct {
	stream   *bridge.Stream
	response *http.Response
	stop     func() bool
}

func (b *responseBody) Read(p []byte) (int, error) {
	n, err := b.stream.Read(p)
	if err == io.EOF && len(b.stream.Trailers()) > 0 {
		if b.response.Trailer == nil {
			b.response.Trailer = http.Header{}
		}
		maps.Copy(b.response.Trailer, toHeader(b.stream.Trailers()))
	}
	return n, err
}

func (b *responseBody) Close() error {
	b.stop()
	b.stream.Cancel(http.ErrBodyReadAfterClose)
	return nil
}

// tunnel is the body of a 101. It hides the stream's other methods.
type tunnel struct{ halfCloser }

type halfCloser interface {
	io.ReadWriteCloser
	CloseWrite() error
}
