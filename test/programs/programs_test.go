// Package programs_test runs the programs of examples/programs as their authors would: built in a module of their own,
// beside real servers, and upgraded under load.
package programs_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/programtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestTheProgramsAreAsShortAsTheGuideSays(t *testing.T) {
	for name, limit := range map[string]int{"balancer": 30, "tenants": 60} {
		text, err := os.ReadFile("../../examples/programs/" + name + "/main.go")
		must(t, err)
		if lines := bytes.Count(text, []byte("\n")); lines > limit {
			t.Errorf("%s has %d lines, want at most %d", name, lines, limit)
		}
	}
}

func TestProgramsOfAnotherModule(t *testing.T) {
	testenv.NeedThorough(t, "TestTheFilterOfTheGuideWorks")
	site, err := programtest.Build("../..")
	must(t, err)
	defer site.Close()
	t.Run("balancer", func(t *testing.T) { testBalancer(t, site) })
	t.Run("gateway", func(t *testing.T) { testGateway(t, site) })
	t.Run("tenants", func(t *testing.T) { testTenants(t, site) })
	t.Run("middleware", func(t *testing.T) { testMiddleware(t, site) })
	t.Run("tutorial", func(t *testing.T) { testTutorial(t, site) })
}

func testBalancer(t *testing.T, site *programtest.Site) {
	ca := certtest.New("backends")
	must(t, os.WriteFile(site.Dir+"/ca.pem", ca.PEM(), 0o644))
	var addresses []string
	for _, state := range []string{"healthy", "healthy", "sick"} {
		s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/healthz" && state == "sick" {
				w.WriteHeader(500)
			}
			fmt.Fprint(w, state, " ", r.TLS.ServerName)
		}))
		s.TLS = &tls.Config{Certificates: []tls.Certificate{ca.Issue(time.Hour, "app", "app.example").TLS()}}
		s.StartTLS()
		t.Cleanup(s.Close)
		addresses = append(addresses, s.Listener.Addr().String())
	}
	p := start(t, site, "balancer", "CA_FILE="+site.Dir+"/ca.pem", "BACKENDS="+strings.Join(addresses, " "))
	c := newClient(p, nil)
	ask := func(int) error { return c.expect("POST", "http://a/", "200 healthy app.example") }
	must(t, rig.Until(t.Context(), time.Minute, func() error {
		out, err := p.CtlOutput("backend", "list")
		if !bytes.Contains(out, []byte(" down ")) {
			return fmt.Errorf("no backend is down (%v):\n%s", err, out)
		}
		return errors.Join(ask(0), ask(0), ask(0), ask(0), ask(0), ask(0))
	}))
	upgradeUnderLoad(t, p, ask)
}

func testTenants(t *testing.T, site *programtest.Site) {
	testenv.NeedPrograms(t, "psql", "pg_ctlcluster")
	const count = 10_000
	var backends []string
	for range 101 {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.Context().Value(http.LocalAddrContextKey))
		}))
		t.Cleanup(s.Close)
		backends = append(backends, s.Listener.Addr().String())
	}
	tenants := map[string]string{}
	for i := range count {
		tenants[fmt.Sprintf("t%d.example", i)] = backends[i%100]
	}
	db, err := site.StartDatabase(tenants)
	must(t, err)
	p := start(t, site, "tenants", "DATABASE_URL="+db.URL)
	c := newClient(p, &tls.Config{RootCAs: db.CA.Pool()})
	ask := func(n int) error { // each tenant gets a new connection, whose certificate the client verifies
		host := fmt.Sprintf("t%d.example", n/4*7919%count)
		return c.expect("POST", "https://"+host+":8443/", "200 "+tenants[host])
	}
	for host, address := range tenants {
		must(t, c.expect("GET", "https://t0.example/", "200 "+address, "Host", host))
	}
	must(t, c.expect("GET", "https://t0.example/", "503", "Host", "new.example"))
	must(t, db.Add(map[string]string{"new.example": backends[100]}))
	must(t, rig.Until(t.Context(), time.Minute, func() error { return c.expect("GET", "https://new.example/", "200 "+backends[100]) }))
	upgradeUnderLoad(t, p, ask)

	must(t, db.Exec("alter table tenants rename address to gone"))
	if err := p.Ctl("upgrade"); !strings.Contains(fmt.Sprint(err), `"address" does not exist`) {
		t.Errorf("an upgrade whose start fails: got %v", err)
	}
	must(t, ask(1))
}

func testMiddleware(t *testing.T, site *programtest.Site) {
	const delay = 300 * time.Millisecond
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/teapot" {
			time.Sleep(delay)
			w.WriteHeader(418)
		}
		io.WriteString(w, "backend")
	}))
	t.Cleanup(backend.Close)
	issuer, token := startProvider(t, "ann")
	p := start(t, site, "middleware", "ISSUER="+issuer, "BACKEND="+backend.Listener.Addr().String())
	c := newClient(p, nil)
	must(t, c.expect("GET", "http://a/", "400"))
	must(t, c.expect("GET", "http://a/", "401", "Authorization", "Bearer wrong"))
	must(t, c.expect("OPTIONS", "http://a/", "204 [*]", "Origin", "https://shop.example", "Access-Control-Request-Method", "PUT"))
	must(t, c.expect("GET", "http://a/teapot", "418 [*] backend", "Origin", "https://shop.example", "Authorization", token))
	must(t, rig.Until(t.Context(), time.Minute, func() error {
		log, _ := os.ReadFile(p.Log)
		for line := range strings.Lines(string(log)) {
			var span struct{ StartTime, EndTime time.Time }
			_ = json.Unmarshal([]byte(line), &span) // most lines are no spans
			if strings.Contains(line, `"http.response.status_code":418`) && span.EndTime.Sub(span.StartTime) >= delay {
				return nil
			}
		}
		return errors.New("no span has the status and the duration of the teapot")
	}))
	upgradeUnderLoad(t, p, func(n int) error {
		if n%2 == 0 {
			return c.expect("POST", "http://a/whoami", "200 ann", "Authorization", token)
		}
		return c.expect("POST", "http://a/", "200 backend", "Authorization", token)
	})
}

// startProvider serves the discovery document and the key of OpenID Connect, and returns a user's Authorization field.
func startProvider(t *testing.T, user string) (issuer, authorization string) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must(t, err)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/.well-known/openid-configuration" {
			fmt.Fprintf(w, `{"issuer":"http://%s","jwks_uri":"http://%[1]s/keys"}`, r.Host)
			return
		}
		fmt.Fprintf(w, `{"keys":[{"kty":"RSA","kid":"1","e":"AQAB","n":%q}]}`, base64.RawURLEncoding.EncodeToString(key.N.Bytes()))
	}))
	t.Cleanup(s.Close)
	token := jwt.NewWithClaims(jwt.SigningMethodRS256,
		jwt.MapClaims{"iss": s.URL, "aud": "shop", "sub": user, "exp": time.Now().Add(time.Hour).Unix()})
	token.Header["kid"] = "1"
	signed, err := token.SignedString(key)
	must(t, err)
	return s.URL, "Bearer " + signed
}

func start(t *testing.T, site *programtest.Site, name string, env ...string) *programtest.Program {
	t.Helper()
	p, err := site.Start(name, -1, env...)
	must(t, err)
	p.LBCtl = testenv.Binary(t, "lbctl")
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(rig.LogTail(p.Log))
		}
		// Stop before the backends do. Otherwise, health checks would reach the tests that get their ports next.
		p.Supervisor.Stop(3 * time.Second)
	})
	must(t, p.AwaitReady(1))
	return p
}

// upgradeUnderLoad upgrades twice while four clients call ask with rising numbers. It should send a POST, which Go's client
// does not repeat.
func upgradeUnderLoad(t *testing.T, p *programtest.Program, ask func(n int) error) {
	t.Helper()
	var isOver atomic.Bool
	var sent atomic.Int64
	ended := make(chan error)
	go func() {
		ended <- rig.Repeat(4, func() bool { return !isOver.Load() }, func(int) error {
			time.Sleep(time.Millisecond)
			return ask(int(sent.Add(1)))
		})
	}()
	err := errors.Join(p.Upgrade(p.Binary, 1), p.Upgrade(p.Binary, 1))
	isOver.Store(true)
	must(t, errors.Join(err, <-ended))
	t.Logf("0 of %d requests failed in two upgrades", sent.Load())
}

// client sends the requests for all hosts to a program.
type client struct{ http.Client }

func newClient(p *programtest.Program, secure *tls.Config) *client {
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, p.Addr)
	}
	return &client{http.Client{
		Timeout: time.Minute, Transport: &http.Transport{DialContext: dial, TLSClientConfig: secure, MaxIdleConns: 100},
	}}
}

// expect sends a request with the names and values of fields. The response must begin with want, if it is written as its
// status, the origins that it allows if any, and its body.
func (c *client) expect(method, url, want string, fields ...string) error {
	req, err := http.NewRequest(method, url, nil)
	if err != nil {
		return err
	}
	for pair := range slices.Chunk(fields, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	req.Host = req.Header.Get("Host")
	res, err := c.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	got := strings.Replace(fmt.Sprintf("%d %v %s", res.StatusCode, res.Header.Values("Access-Control-Allow-Origin"), body), " []", "", 1)
	if err != nil || !strings.HasPrefix(got, want) {
		return fmt.Errorf("%s %s: got %q and %v, want %q", method, url, got, err, want)
	}
	return nil
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
