package proxy

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/l7"
)

// call sends a unary request in raw frames.
func (r *raw) call(id uint32, more ...string) {
	// One write has both frames. If a deadline passed between them, the timeout would be the client's.
	var frames bytes.Buffer
	direct := r.fr
	r.fr = http2.NewFramer(&frames, nil)
	r.head(id, false, append(request("POST", "/p.S/M", "content-type", "application/grpc", "te", "trailers"), more...)...)
	r.fr.WriteData(id, true, []byte("\x00\x00\x00\x00\x02hi"))
	r.fr = direct
	r.c.Write(frames.Bytes())
}

func TestGRPCCallsAreForwarded(t *testing.T) {
	t.Parallel()
	seen := make(chan string, 1)
	o := startRawOrigin(t, func(r *raw, _ int) {
		for {
			f, err := r.fr.ReadFrame()
			if err != nil {
				return
			}
			switch f := f.(type) {
			case *http2.MetaHeadersFrame:
				seen <- f.PseudoValue("path") + " " + f.PseudoValue("scheme")
				for _, x := range f.RegularFields() {
					if x.Name == "te" && x.Value != "trailers" {
						t.Errorf("te: %s", x.Value)
					}
				}
			case *http2.DataFrame:
				if f.StreamEnded() {
					r.head(f.StreamID, false, ":status", "200", "content-type", "application/grpc")
					r.fr.WriteData(f.StreamID, false, f.Data())
					r.head(f.StreamID, true, "grpc-status", "0")
				}
			}
		}
	})
	l := startLab(t, labOptions{}, poolH2("grpc", o.addr))
	r := l.raw()
	r.call(1)
	if got := <-seen; got != "/p.S/M http" {
		t.Error(got)
	}
	r.want("HEADERS 1 :status=200 content-type=application/grpc", `DATA 1 "\x00\x00\x00\x00\x02hi"`, "HEADERS 1 grpc-status=0 end")
}

func TestGRPCErrorsOfTheProxyAreTrailersOnly(t *testing.T) {
	t.Parallel()
	dead := startOrigin(t, func(*peer) {})
	for name, x := range map[string]struct {
		document string
		want     string
	}{
		"no route": {strings.Replace(poolH2("grpc", dead.addr), "pool: app", "pool: app, match: { path: /other/ }", 1),
			"grpc-status=12 grpc-message=no_route"},
		"no backend": {poolH2("grpc", "127.0.0.1:1"), "grpc-status=14 grpc-message=connect_failed"},
	} {
		t.Run(name, func(t *testing.T) {
			l := startLab(t, labOptions{}, x.document)
			r := l.raw()
			r.call(1)
			r.want("HEADERS 1 :status=200 content-type=application/grpc " + x.want + " content-length=0 end")
		})
	}
}

func TestGRPCTimeoutEndsTheCall(t *testing.T) {
	t.Parallel()
	asked, reset := make(chan bool, 1), make(chan bool, 1)
	o := startRawOrigin(t, func(r *raw, _ int) {
		for r.awaitRequest() != 0 {
			asked <- true
		}
		reset <- r.resets.Load() == 1
	})
	l := startLab(t, labOptions{}, poolH2("grpc", o.addr))
	r := l.raw()
	r.call(1, "grpc-timeout", "50m")
	<-asked
	l.outlast(50 * time.Millisecond)
	r.want("HEADERS 1 :status=200 content-type=application/grpc grpc-status=4 grpc-message=upstream_timeout content-length=0 end")
	l.stop()
	if !<-reset {
		t.Error("the backend was not notified")
	}
}

func TestGRPCStreamsMayBeIdleLongerThanBodies(t *testing.T) {
	release := make(chan bool)
	o := startRawOrigin(t, func(r *raw, _ int) {
		id := r.awaitRequest()
		r.head(id, false, ":status", "200", "content-length", "2")
		<-release
		r.fr.WriteData(id, true, []byte("ok"))
		r.awaitRequest()
	})
	respond := sync.OnceFunc(func() { close(release) })
	t.Cleanup(respond) // so that a failed test does not wait for its backend
	ask := func(protocol string) *raw {
		document := strings.Replace(routed("timeout: { idle: 1s }", o.addr), "app: {", "app: { protocol: "+protocol+",", 1)
		l := startLab(t, labOptions{}, document)
		r := l.raw()
		r.head(1, true, request("POST", "/", "content-type", "application/grpc")...)
		r.want("HEADERS 1 :status=200 content-length=2")
		l.outlast(time.Second)
		return r
	}
	call := ask("grpc")
	ask("http2").want("RST 1 INTERNAL_ERROR")
	respond()
	call.want(`DATA 1 "ok" end`)
}

// quietCall starts a call to a backend that never responds. If isOpen is set, the client does not end its request.
func quietCall(t *testing.T, keys string, isOpen bool) (*lab, *raw) {
	asked := make(chan bool, 1)
	o := startH2Origin(t, 100, func(_ http.ResponseWriter, r *http.Request) {
		asked <- true
		<-r.Context().Done()
	})
	l := startLab(t, labOptions{}, strings.Replace(routed(keys, o.addr), "app: {", "app: { protocol: grpc,", 1))
	l.setTimeoutsH2(func(to *engine.TimeoutsH2) { to.PingAfter = 24 * time.Hour }) // the clock would outrun the reply
	r := l.raw()
	r.head(1, !isOpen, request("POST", "/p.S/M", "content-type", "application/grpc")...)
	<-asked
	return l, r
}

// lackDescriptors lets the threads sweep their requests during a shortage.
func (l *lab) lackDescriptors() {
	runOnLoop(l, l.proxy.engine.Threads[0].NoteFewDescriptors)
	l.advance(2 * engine.SweepEvery)
}

// failedCall returns the frame with which the proxy ends the call on stream 1.
func failedCall(status int, reason lb.Reason) string {
	return fmt.Sprintf("HEADERS 1 :status=200 content-type=application/grpc grpc-status=%d grpc-message=%s content-length=0 end", status, reason)
}

func TestAGRPCCallMayBeQuietBeforeItsResponse(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, keys string
		isOpen     bool
		lasts      time.Duration
		reason     lb.Reason
	}{
		{"a client stream", "timeout: {}", true, time.Hour, lb.ClientTimeout},
		{"a watch", "timeout: {}", false, time.Hour, lb.UpstreamTimeout},
		{"a watch that may be retried", "retry: { methods: [POST] }", false, time.Hour, lb.UpstreamTimeout},
		{"a client stream with timeout.request", "timeout: { request: 2m }", true, 2 * time.Minute, lb.ClientTimeout},
		{"a watch with timeout.request", "timeout: { request: 2m }", false, 2 * time.Minute, lb.UpstreamTimeout},
	} {
		t.Run(c.name, func(t *testing.T) {
			l, r := quietCall(t, c.keys, c.isOpen)
			l.advance(c.lasts - time.Minute)
			if l.active() != 1 {
				t.Fatal("the call has ended early")
			}
			l.advance(2 * time.Minute)
			r.want(failedCall(4, c.reason))
		})
	}
}

func TestAShortageEndsQuietGRPCCallsThatHaveNoResponse(t *testing.T) {
	t.Parallel()
	for isOpen, after := range map[bool]time.Duration{true: time.Minute, false: 10 * time.Minute} {
		t.Run(after.String(), func(t *testing.T) {
			l, r := quietCall(t, "timeout: {}", isOpen)
			l.advance(after - 20*time.Second)
			l.lackDescriptors()
			if l.active() != 1 {
				t.Fatal("the call has ended early")
			}
			l.advance(30 * time.Second)
			l.lackDescriptors()
			r.want(failedCall(14, lb.NoDescriptors))
		})
	}
}

// The last frame of a quiet stream can be older than the worker to which the stream moves.
func TestAQuietCallSurvivesTheMoveToAYoungerWorker(t *testing.T) {
	t.Parallel()
	asked, release := make(chan bool, 1), make(chan bool)
	o := startH2Origin(t, 100, func(_ http.ResponseWriter, r *http.Request) {
		asked <- true
		select {
		case <-release:
		case <-r.Context().Done():
		}
	})
	from, to := startLab(t, labOptions{}, poolH2("grpc", o.addr)), startLab(t, labOptions{}, poolH2("grpc", o.addr))
	const pingAfter = 30 * time.Minute // the test ends before a reply to a PING is overdue
	to.setTimeoutsH2(func(timeouts *engine.TimeoutsH2) { timeouts.PingAfter = pingAfter })
	r := from.raw()
	r.head(1, true, request("POST", "/p.S/M", "content-type", "application/grpc")...)
	<-asked
	from.letTimeFlow()
	from.proxy.Export(SupportedFormats, func(h *Handover) {
		got := overTheWire(t, h, SupportedFormats)
		got.Backends[0].H2.SilentFor += 24 * time.Hour // all labs share one clock
		if err := to.proxy.Reserve(got); err != nil {
			t.Error(err)
		}
		from.proxy.Transferred(h, true)
		to.proxy.Import(got)
	})
	to.await(func() bool { return to.active() == 1 })
	to.outlast(pingAfter + time.Minute)
	close(release)
	if got := r.next(); !strings.HasPrefix(got, "HEADERS 1 :status=200") || strings.Contains(got, "grpc-status") {
		t.Errorf("the call got %s", got)
	}
}

// Servers know the deadline of a call as well, and may end the call first.
func TestACallThatTheServerEndsAtItsDeadlineIsATimeout(t *testing.T) {
	var running atomic.Pointer[lab]
	o := startRawOrigin(t, func(r *raw, _ int) {
		for id := r.awaitRequest(); id != 0; id = r.awaitRequest() {
			running.Load().advance(2 * time.Millisecond)
			r.fr.WriteRSTStream(id, http2.ErrCodeCancel)
		}
	})
	l := startLab(t, labOptions{}, poolH2("grpc", o.addr))
	running.Store(l)
	r := l.raw()
	for id := uint32(1); id < 20; id += 2 {
		r.call(id, "grpc-timeout", "1m")
		r.want(fmt.Sprintf("HEADERS %d :status=200 content-type=application/grpc grpc-status=4 grpc-message=upstream_timeout content-length=0 end", id))
	}
	if n := l.proxy.engine.View.Load().ByName["app"].Members[0].Load.Failures.Total(); n != 0 {
		t.Errorf("%d failures are the backend's", n)
	}
}

func TestGRPCClientsGetAStatusForTheResponsesOfFiltersAndRoutes(t *testing.T) {
	t.Parallel()
	gate := l7.Filter{Authorizes: true, Request: func(s *l7.Session) (*l7.Response, error) {
		switch s.Request.Header.Get("x-case") {
		case "redirect":
			return &l7.Response{
				Status: 302, Header: l7.Header{{Name: "Content-Type", Value: "text/html"}, {Name: "Location", Value: "/in"}},
				Body: []byte("<a>"),
			}, nil
		case "own":
			return &l7.Response{
				Status: 403, Header: l7.Header{{Name: "grpc-status", Value: "8"}, {Name: "grpc-message", Value: "quota"}},
			}, nil
		case "error":
			return nil, &l7.Error{Status: 401, Reason: lb.Unauthorized, Header: l7.Header{{Name: "WWW-Authenticate", Value: "Bearer"}}}
		}
		return nil, nil
	}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"gate": gate}},
		"listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes: [ { filters: [gate: {}], respond: { status: 503, body: later } } ]")
	for name, want := range map[string]string{
		"redirect": "grpc-status=16 grpc-message=HTTP status 302 location=/in",
		"own":      "grpc-status=8 grpc-message=quota",
		"error":    "grpc-status=16 grpc-message=unauthorized www-authenticate=Bearer",
		"route":    "grpc-status=14 grpc-message=HTTP status 503",
	} {
		r := l.raw()
		r.call(1, "x-case", name)
		r.want("HEADERS 1 :status=200 content-type=application/grpc " + want + " content-length=0 end")
	}
	const rest = " / HTTP/1.1\r\nHost: a\r\nX-Case: error\r\nContent-Type: application/grpc-web-text\r\n\r\n"
	if got := l.dial().send("POST" + rest).response(); field(got.head, "grpc-status") != "16" ||
		field(got.head, "content-type") != "application/grpc-web-text" {
		t.Errorf("gRPC-Web: got %+v", got)
	}
	if got := l.dial().send("GET" + rest).response(); got.status != "HTTP/1.1 401 Unauthorized" {
		t.Errorf("GET: got %+v", got)
	}
}

func TestAGRPCStreamThatBreaksEndsWithAStatus(t *testing.T) {
	t.Parallel()
	die := make(chan struct{})
	o := startRawOrigin(t, func(r *raw, _ int) {
		r.head(r.awaitRequest(), false, ":status", "200", "content-type", "application/grpc")
		<-die
	})
	r := startLab(t, labOptions{}, poolH2("grpc", o.addr)).raw()
	r.call(1)
	r.want("HEADERS 1 :status=200 content-type=application/grpc")
	close(die)
	r.want("HEADERS 1 grpc-status=14 grpc-message=upstream_reset end")
}
