package nethttp_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

type aroundFunc func(w http.ResponseWriter, r *http.Request, next http.Handler)

func around(f aroundFunc) l7.Filter {
	return nethttp.Middleware(func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { f(w, r, next) })
	})
}

// wrapper notes the status, and diverts the body.
type wrapper struct {
	http.ResponseWriter
	to     io.Writer
	status int
}

func (w *wrapper) Write(p []byte) (int, error) { return w.to.Write(p) }

func (w *wrapper) WriteHeader(status int) {
	w.status = status
	w.ResponseWriter.WriteHeader(status)
}

type counter struct{ atomic.Int64 }

func (c *counter) Write(p []byte) (int, error) {
	c.Add(int64(len(p)))
	return len(p), nil
}

// observe wraps both bodies as a tracer does, and reports the status and their sizes.
func observe(results chan<- string) l7.Filter {
	return around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		var in, out counter
		r.Body = io.NopCloser(io.TeeReader(r.Body, &in))
		own := &wrapper{ResponseWriter: w, to: io.MultiWriter(w, &out)}
		next.ServeHTTP(own, r)
		if results != nil {
			results <- fmt.Sprint(own.status, in.Load(), out.Load())
		}
	})
}

// echo returns a complete body.
func echo(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	w.Header().Set("X-Length", fmt.Sprint(r.ContentLength))
	w.Header().Set("Content-Length", fmt.Sprint(len(body)))
	w.Header().Set("Content-Type", "text/plain")
	w.Header().Set("Etag", `"1"`)
	w.Write(body)
}

func compress(w http.ResponseWriter, r *http.Request, next http.Handler) {
	w.Header().Set("Content-Encoding", "gzip")
	z := gzip.NewWriter(w)
	defer z.Close()
	next.ServeHTTP(&wrapper{ResponseWriter: w, to: z}, r)
}

func peek(w http.ResponseWriter, r *http.Request, next http.Handler) {
	first, _ := io.ReadAll(io.LimitReader(r.Body, 100))
	r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(first), r.Body))
	next.ServeHTTP(w, r)
}

func TestTheChangesOfAMiddlewareReachBothSides(t *testing.T) {
	type key struct{}
	p := start(t, "", around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		r.Header.Set("X-User", "ann")
		r.Header.Del("X-Secret")
		r.Host, r.RemoteAddr = "inner", "192.0.2.1:1"
		w.Header().Set("Set-Cookie", "a=1")
		http.StripPrefix("/app/", next).ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), key{}, "value")))
	}), observe(nil), handle(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Set-Cookie", "b=2")
		fmt.Fprintln(w, r.Header["X-User"], r.Header["X-Secret"], r.Host, r.RemoteAddr, r.URL, r.Context().Value(key{}))
	}))
	res, body := send(p.URL+"/app/a%20b?q", nil, "X-User", "bob", "X-Secret", "1")
	equal(t, body, "[ann] [] inner 192.0.2.1:1 /a%20b?q value\n")
	equal(t, fmt.Sprint(res.Header["Set-Cookie"], res.Header["Cache-Control"]), "[a=1 b=2] [private]")
}

func TestAMiddlewareObservesEveryOutcome(t *testing.T) {
	results := make(chan string, 1)
	p := start(t, `
routes:
  - { match: { path: /fixed }, filters: [ f0: {} ], respond: { status: 418, body: tea } }
  - { match: { path: /down }, filters: [ f0: {} ], pool: down }
  - { match: { path: /hang }, filters: [ f0: {}, f2: {} ] }
  - { filters: [ f0: {}, f1: {} ] }
pools: { down: { backends: [] } }`, observe(results), handle(echo), handle(func(_ http.ResponseWriter, r *http.Request) {
		results <- "arrived"
		<-r.Context().Done()
	}))
	send(p.URL, bytes.NewReader(make([]byte, 1e6)))
	equal(t, receive(t, results), "200 1000000 1000000")
	send(p.URL+"/fixed", nil)
	equal(t, receive(t, results), "418 0 3")
	_, body := send(p.URL+"/down", nil)
	equal(t, receive(t, results), fmt.Sprint(503, 0, len(body)))
	c, _ := dial(t, p, "GET /hang HTTP/1.1\r\nHost: a\r\n\r\n")
	receive(t, results)
	c.Close()
	equal(t, receive(t, results), "499 0 0")
}

func TestAMiddlewareRespondsToAForm(t *testing.T) {
	p := start(t, "", observe(nil), around(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		http.SetCookie(w, &http.Cookie{Name: "session", Value: r.PostFormValue("code")})
		http.Redirect(w, r, "/home", http.StatusSeeOther)
	}), handle(echo))
	c, r := dial(t, p,
		"POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: 7\r\nExpect: 100-continue\r\n\r\n")
	equal(t, readHead(t, r).StatusCode, 100)
	io.WriteString(c, "code=42")
	res := readHead(t, r)
	equal(t, fmt.Sprint(res.StatusCode, res.Header["Set-Cookie"], res.Header["Location"]), "303 [session=42] [/home]")
}

// The model is a wire: none of these middlewares changes a body or its length, in whichever order they stand.
func TestRandomChainsOfMiddlewaresKeepBothBodies(t *testing.T) {
	testenv.SkipIfShort(t)
	kinds := []func() l7.Filter{
		func() l7.Filter { return observe(nil) },
		func() l7.Filter { return around(peek) },
		func() l7.Filter {
			return nethttp.Middleware(func(h http.Handler) http.Handler { return http.MaxBytesHandler(h, 1<<30) })
		},
		func() l7.Filter {
			return around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				r.Body.Read(make([]byte, 10))
				var other sync.WaitGroup
				other.Go(func() { next.ServeHTTP(w, r) })
				other.Wait()
			})
		},
	}
	for seed := range uint64(12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			var filters []l7.Filter
			for range 1 + random.IntN(4) {
				filters = append(filters, kinds[random.IntN(len(kinds))]())
			}
			p := start(t, "", append(filters, handle(echo))...)
			for _, size := range []int{1, 1 + random.IntN(1e5), 1 << 20, 1<<20 + random.IntN(1e6)} {
				data := make([]byte, size)
				rand.NewChaCha8([32]byte{}).Read(data)
				res, body := send(p.URL, bytes.NewReader(data))
				equal(t, fmt.Sprintln(body == string(data), res.ContentLength, res.Header.Get("X-Length"), res.Header.Get("Etag")),
					fmt.Sprintln(true, size, size, `"1"`))
				_, body = send(p.URL, io.MultiReader(bytes.NewReader(data))) // MultiReader hides the length
				equal(t, body == string(data), true)
			}
		})
	}
}

func TestAMiddlewareTransformsBothBodies(t *testing.T) {
	inflate := around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		r.Body, _ = gzip.NewReader(r.Body)
		r.Header.Del("Content-Encoding")
		next.ServeHTTP(w, r)
	})
	p := start(t, `
routes:
  - { match: { path: /stock }, filters: [ f0: {}, compress: {}, f2: {}, f4: {} ] }
  - { match: { path: /peek }, filters: [ f2: {}, f5: {}, f4: {} ] }
  - { filters: [ f0: {}, f1: {}, f2: {}, f3: {}, f4: {} ] }`, observe(nil), around(compress), inflate,
		observe(nil), handle(echo), around(peek))
	for _, text := range []string{"", strings.Repeat("text ", 1e5)} {
		var packed bytes.Buffer
		z := gzip.NewWriter(&packed)
		io.WriteString(z, text)
		z.Close()
		for _, path := range []string{"/", "/stock"} {
			res, body := send(p.URL+path, bytes.NewReader(packed.Bytes()), "Content-Encoding", "gzip")
			equal(t, body, text)
			equal(t, res.Uncompressed, text != "")
		}
		res, _ := send(p.URL+"/peek", &packed, "Content-Encoding", "gzip")
		equal(t, res.StatusCode, 500)
		logged.expect(t, "read a body that an earlier")
	}
}

func TestTheLimitsOfAMiddlewareApply(t *testing.T) {
	p := start(t, "", nethttp.Middleware(func(h http.Handler) http.Handler { return http.MaxBytesHandler(h, 3) }), handle(echo))
	for body, status := range map[string]int{"123": 200, "1234": 413} {
		res, _ := send(p.URL, strings.NewReader(body))
		equal(t, res.StatusCode, status)
	}
	silent, _ := net.Listen("tcp", "127.0.0.1:0")
	defer silent.Close()
	p = start(t, fmt.Sprintf("routes: [ { filters: [ f0: {} ], pool: a, timeout: { request: 10m } } ]\npools: { a: { backends: [%q] } }",
		silent.Addr()),
		around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			ctx, cancel := context.WithTimeout(r.Context(), 200*time.Millisecond)
			defer cancel()
			next.ServeHTTP(w, r.WithContext(ctx))
		}))
	res, _ := send(p.URL, nil)
	equal(t, res.StatusCode, 504)
}

func TestWhatAMiddlewareCannotHaveFailsLoudly(t *testing.T) {
	type (
		W = http.ResponseWriter
		R = *http.Request
		H = http.Handler
	)
	for _, c := range []struct {
		want         string
		size, status int
		f            aroundFunc
	}{
		{"holds the status back until it", 5, 500, func(w W, r R, next H) { http.TimeoutHandler(next, patience, "").ServeHTTP(w, r) }},
		{"began a response and also called", 5, 500, func(w W, r R, next H) { w.WriteHeader(403); next.ServeHTTP(w, r) }},
		{"called next twice", 0, 500, func(w W, r R, next H) { next.ServeHTTP(httptest.NewRecorder(), r); next.ServeHTTP(w, r) }},
		{"gave next a context that is", 5, 500, func(w W, r R, next H) { next.ServeHTTP(w, r.WithContext(context.Background())) }},
		{"tried to hijack the connection", 0, 500, func(w W, _ R, _ H) { w.(http.Hijacker).Hijack() }},
		{"wrote a status below 200", 0, 500, func(w W, _ R, _ H) { w.WriteHeader(103) }},
		{"produced more than 8 MiB at", 0, 500, func(w W, _ R, _ H) { w.Write(make([]byte, 8<<20+1)) }},
		{"changed a method from or to", 0, 500, func(w W, r R, next H) { r.Method = "HEAD"; next.ServeHTTP(w, r) }},
		{"changed a status from or to", 0, 500, func(w W, r R, next H) { next.ServeHTTP(httptest.NewRecorder(), r); w.WriteHeader(204) }},
		{"read more of the body than", 1<<20 + 1, 500, func(w W, r R, next H) { io.ReadAll(r.Body); next.ServeHTTP(w, r) }},
		{"added a body to a request", 0, 500, func(w W, r R, next H) {
			r.Body = io.NopCloser(strings.NewReader("x"))
			next.ServeHTTP(w, r)
		}},
		{"changed the length of the request's", 2, 500, func(w W, r R, next H) {
			r.Body = io.NopCloser(strings.NewReader("long"))
			next.ServeHTTP(w, r)
		}},
		{"changed the length of the response's", 5, 0, func(w W, r R, next H) {
			next.ServeHTTP(&wrapper{ResponseWriter: w, to: io.MultiWriter(w, w)}, r)
		}},
		{"wrote a body to a response", 0, 500, func(w W, r R, next H) { next.ServeHTTP(w, r); io.WriteString(w, "footer") }},
		{"wrote a body to a response", 5, 200, func(w W, r R, next H) { next.ServeHTTP(w, r); io.WriteString(w, "footer") }},
		{"panicked", 0, 500, func(W, R, H) { panic("out of cheese") }},
	} {
		t.Run(c.want, func(t *testing.T) {
			res, _ := send(start(t, "", around(c.f), handle(echo)).URL, bytes.NewReader(make([]byte, c.size)))
			equal(t, res.StatusCode, c.status)
			logged.expect(t, c.want)
		})
	}
	twice := observe(nil)
	res, _ := send(start(t, "", twice, twice, handle(echo)).URL, nil)
	equal(t, res.StatusCode, 500)
	logged.expect(t, "appears twice among the filters of")
}

func TestABackendThatRespondsEarlyGetsNoTruncatedUpload(t *testing.T) {
	received := make(chan error, 1)
	backend := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", "0")
		w.(http.Flusher).Flush()
		_, err := io.ReadAll(r.Body)
		received <- err
	}))
	backend.Config.Protocols = new(http.Protocols)
	backend.Config.Protocols.SetUnencryptedHTTP2(true)
	backend.Start()
	t.Cleanup(backend.Close)
	returned := make(chan bool, 1)
	p := start(t, fmt.Sprintf("routes: [ { filters: [f0], pool: a } ]\npools: { a: { protocol: http2, backends: [%q] } }",
		backend.Listener.Addr()),
		around(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			http.MaxBytesHandler(next, 100).ServeHTTP(w, r)
			returned <- true
		}))
	c, _ := dial(t, p, "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n")
	<-returned
	io.WriteString(c, "1\r\nb\r\n0\r\n\r\n")
	if err := <-received; err == nil {
		t.Error("the backend got the end of a body whose last part passed no middleware")
	}
}
