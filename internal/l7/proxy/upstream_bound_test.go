package proxy

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/quic-go/quic-go/http3"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// startWindows runs a backend that authenticates connections, and counts the open ones. It sends its
// challenge before it reads the body.
func startWindows(t *testing.T, open *atomic.Int64) string {
	return startOrigin(t, func(c *peer) {
		open.Add(1)
		defer open.Add(-1)
		signedIn, challenged := false, false
		for head := c.request(); head != ""; head = c.request() {
			credentials, challenge := field(head, "authorization"), "NTLM"
			if credentials == "NTLM one" {
				challenge = "NTLM two"
			}
			signedIn = signedIn || credentials == "negotiate ticket" || credentials == "NTLM three" && challenged
			challenged = credentials == "NTLM one"
			if signedIn {
				c.send("HTTP/1.1 200 OK\r\nCache-Control: public, max-age=60\r\nContent-Length: 4\r\n\r\nmail")
			} else {
				c.send("HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: " + challenge + "\r\nContent-Length: 0\r\n\r\n")
			}
			n, _ := strconv.Atoi(field(head, "content-length"))
			c.body(n)
		}
	}).addr
}

func (p *peer) getAs(credentials string) response {
	return p.send("GET / HTTP/1.1\r\nHost: a.example\r\nAuthorization: " + credentials + "\r\n\r\n").response()
}

func (p *peer) signIn(t *testing.T) *peer {
	t.Helper()
	p.getAs("NTLM one").want(t, "401", "")
	p.getAs("NTLM three").want(t, "200", "mail")
	return p
}

func TestASignedInConnectionServesOnlyItsClientAndEndsWithIt(t *testing.T) {
	t.Parallel()
	var open atomic.Int64
	a, b := startWindows(t, &open), startWindows(t, &open)
	split := strings.Replace(pool(a), "pool: app", "split: { app: 1, other: 1 }", 1) + namedPool("other", b)
	for _, document := range []string{pool(a, b), split} {
		l := startLab(t, labOptions{threads: 2}, document)
		alice := l.dial().signIn(t)
		for range 8 {
			l.dial().get("/").want(t, "401", "")
			alice.get("/").want(t, "200", "mail")
			l.configure(document)
		}
		before := open.Load()
		alice.Close()
		l.await(func() bool { return open.Load() < before })
	}
}

func TestSignedInConnectionsBypassTheCache(t *testing.T) {
	t.Parallel()
	l := cached(t, labOptions{}, []string{"cache"}, startWindows(t, new(atomic.Int64)))
	l.dial().signIn(t).get("/inbox").want(t, "200", "mail")
	l.dial().get("/inbox").want(t, "401", "")
	l.dial().get("/").want(t, "401", "")
}

func TestASignInSurvivesAChallengeBeforeTheEndOfTheUpload(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, pool(startWindows(t, new(atomic.Int64))))
	body := strings.Repeat("x", 4<<20)
	p := l.dial().send(fmt.Sprintf("POST / HTTP/1.1\r\nHost: a\r\nAuthorization: NTLM one\r\nContent-Length: %d\r\n\r\n%s",
		len(body), body))
	p.response().want(t, "401", "")
	p.getAs("NTLM three").want(t, "200", "mail")
}

func TestASignInCompletesDuringAnUpgrade(t *testing.T) {
	t.Parallel()
	document := pool(startWindows(t, new(atomic.Int64)))
	from, to := startLab(t, labOptions{}, document), startLab(t, labOptions{}, document)
	p := from.dial()
	p.getAs("NTLM one").want(t, "401", "")
	from.proxy.SetState(state.State{Draining: true})
	handOver(t, from, to)
	p.getAs("NTLM one").has(t, "connection", "")
	r := p.getAs("NTLM three")
	r.want(t, "200", "mail")
	r.has(t, "connection", "close")
}

func TestSignedInClientsLeaveADrainedBackend(t *testing.T) {
	t.Parallel()
	var first, second atomic.Int64
	a, b := startWindows(t, &first), startWindows(t, &second)
	l := startLab(t, labOptions{}, pool(a))
	p := l.dial().signIn(t)
	l.configure(pool(a, b))
	l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "app", Address: a}: {Drain: true}}})
	p.get("/").want(t, "401", "")
	p.signIn(t)
	l.await(func() bool { return first.Load() == 0 })
}

func TestIdleBoundConnectionsDoNotFillABackend(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	backend := startWindows(t, new(atomic.Int64))
	byDefault, _ := startLabWithOneConnection(t, pool(backend))
	for _, l := range []*lab{byDefault, startLab(t, labOptions{}, poolWithLimits("per_backend: 1", backend))} {
		l.dial().signIn(t)
		c := l.dial().send(asking)
		l.advance(queueTimeout / 2)
		c.response().want(t, "401", "")
	}
}

func TestHTTP2ClientsSignInPerRequestOrUseHTTP1(t *testing.T) {
	t.Parallel()
	r := startLab(t, labOptions{}, pool(startWindows(t, new(atomic.Int64)))).raw()
	r.head(1, true, request("GET", "/", "authorization", "negotiate ticket")...)
	if body := r.body(1); body != "mail" {
		t.Errorf("got %q", body)
	}
	r.head(3, true, request("GET", "/")...)
	r.want("HEADERS 3 :status=401 www-authenticate=NTLM content-length=0 end")
	r.head(5, true, request("GET", "/", "authorization", "NTLM one")...)
	r.want("RST 5 HTTP_1_1_REQUIRED")
}

func TestHTTP3ClientsUseHTTP1ForNTLM(t *testing.T) {
	t.Parallel()
	l := startLabH3(t, labOptions{}, listenerTLS("", startWindows(t, new(atomic.Int64))))
	r := newRequest(t, "GET", "/", nil)
	r.Header.Set("Authorization", "NTLM one")
	_, err := l.client().Do(r)
	if e, ok := errors.AsType[*http3.Error](err); !ok || e.ErrorCode != http3.ErrCodeVersionFallback {
		t.Errorf("got %v", err)
	}
}

func TestTheSignedInConnectionOfAMirrorCloses(t *testing.T) {
	t.Parallel()
	ended := make(chan string, 1)
	copies := startOrigin(t, func(c *peer) { c.request(); ended <- c.send(ok).readAll() })
	mirror := l7.Filter{
		Name: "f", Request: func(s *l7.Session) (*l7.Response, error) { stock.Of(s).Mirror(s.PoolNamed("copy")); return nil, nil },
	}
	document := routeWithFilters([]string{"f"}, startWindows(t, new(atomic.Int64))) + namedPool("copy", copies.addr)
	startLab(t, labOptions{filters: map[string]l7.Filter{"f": stock.Borrowing(mirror)}}, document).dial().getAs("negotiate ticket").want(t, "200", "mail")
	if rest := <-ended; rest != "" {
		t.Errorf("the connection stays open: %q", rest)
	}
}

func TestCredentialsNeverShareAnHTTP2Connection(t *testing.T) {
	t.Parallel()
	o := startH2Origin(t, 100, echoH2)
	p := startLab(t, labOptions{}, poolH2("http2", o.addr)).dial()
	p.get("/")
	p.getAs("negotiate ticket")
	p.getAs("negotiate ticket")
	p.get("/")
	if o.conns.Load() != 3 {
		t.Errorf("%d connections, want a shared one and two others", o.conns.Load())
	}
}
