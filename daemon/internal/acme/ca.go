package acme

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/textfile"
)

// Bounds of the requests to a CA.
const (
	requestTimeout = 30 * time.Second
	maxResponse    = 1 << 20 // bytes
	maxRequests    = 100     // per order, plus perName for each domain
	perName        = 20
	// pollEvery is the polling interval, unless the CA sends Retry-After. It is short because a client's TLS handshake
	// may be waiting for the certificate.
	pollEvery  = 250 * time.Millisecond
	quickPolls = 8 // after this many polls of one URL, each further poll is also delayed by slowPoll
	slowPoll   = 750 * time.Millisecond
	pollFor    = 2 * time.Minute
	// If a validation is still pending after firstPollFor, lbd checks whether the CA has reported an error in the
	// challenge.
	firstPollFor = 2 * time.Second
	skewFrom     = 2 * time.Minute // if the clocks differ by at least this, the CA's time is used
)

// ca holds what this process knows about the CA, and counts the requests sent to the CA.
type ca struct {
	opts Options

	mu         sync.Mutex // guards the fields below
	locations  map[string]string
	difference time.Duration // the CA's clock minus this node's
	date       time.Time     // the CA's clock at the last response
	received   time.Time     // when that response arrived, on the monotonic clock
	counts     map[string]uint64
}

func (c *ca) init(o Options) {
	c.opts, c.locations, c.counts = o, map[string]string{}, map[string]uint64{}
}

// skew returns how far this node's clock is behind the CA's. It returns 0 if the difference is less than skewFrom, or
// if the local clock has been set since the CA's last response.
func (c *ca) skew() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	step := c.opts.Now().Add(c.difference).Sub(c.date.Add(time.Since(c.received)))
	if c.difference.Abs() < skewFrom || step.Abs() >= skewFrom {
		return 0
	}
	return c.difference
}

func (c *ca) samples() []stats.Sample {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all []stats.Sample
	for _, result := range sortedKeys(c.counts) {
		all = append(all,
			stats.Sample{Name: "lbd_acme_requests_total", Value: float64(c.counts[result]), Labels: []string{"result", result}})
	}
	return all
}

// client is the connection to a CA during one order.
type client struct {
	acme.Client
	*meter
}

// meter counts and limits the requests of an order. It implements http.RoundTripper.
type meter struct {
	next http.RoundTripper
	ca   *ca

	mu         sync.Mutex // guards the fields below
	left       int
	polls      map[string]int // POST requests by URL
	retryAfter time.Duration  // Retry-After of the last response that rejected a request
	status     int            // HTTP status of the last request; 0 if it got no response
}

// errTooManyRequests ends an order that needs more requests than usual.
var errTooManyRequests = errors.New("the order has exceeded its limit of requests to the CA")

// client returns a client for the configured ACME directory.
func (c *ca) client(a *config.ACMESettings, names int) (*client, error) {
	roots, err := certfile.Read(a.CA, c.opts.Read)
	if err != nil {
		return nil, fmt.Errorf("read acme.ca: %w", err)
	}
	settings, err := certfile.ClientTLS(roots, certfile.File{}, certfile.File{})
	if err != nil {
		return nil, fmt.Errorf("read acme.ca: %w", err)
	}
	settings.Time = func() time.Time { return c.opts.Now().Add(c.skew()) }
	m := &meter{ca: c, left: maxRequests + names*perName, polls: map[string]int{}, next: &http.Transport{
		Proxy: http.ProxyFromEnvironment, TLSClientConfig: settings, ForceAttemptHTTP2: true, MaxIdleConnsPerHost: 1,
		IdleConnTimeout: time.Minute,
	}}
	out := &client{meter: m}
	out.Directory, out.UserAgent = a.URL(), "Cirque-lbd/"+c.opts.Version
	out.PollInterval, out.PollTimeout = pollEvery, pollFor
	out.HTTPClient = &http.Client{Transport: m, Timeout: requestTimeout}
	return out, nil
}

// readClock sends a request only to learn the CA's time from the response.
func (c *client) readClock(ctx context.Context) {
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, c.Directory, nil)
	if err != nil {
		return
	}
	request.Header.Set("User-Agent", c.UserAgent)
	if res, err := c.HTTPClient.Do(request); err == nil { // an error is ignored here, because the next request will report it
		res.Body.Close()
	}
}

func (c *client) close() { c.HTTPClient.CloseIdleConnections() }

// CloseIdleConnections implements the interface that http.Client looks for.
func (m *meter) CloseIdleConnections() { m.next.(*http.Transport).CloseIdleConnections() }

// RoundTrip implements http.RoundTripper.
func (m *meter) RoundTrip(r *http.Request) (*http.Response, error) {
	m.mu.Lock()
	m.left--
	m.status = 0
	if r.Method == http.MethodPost {
		m.polls[r.URL.String()]++
	}
	left, polls := m.left, m.polls[r.URL.String()]
	m.mu.Unlock()
	if left < 0 {
		return nil, errTooManyRequests
	}
	if polls > quickPolls {
		select {
		case <-time.After(slowPoll):
		case <-r.Context().Done(): // m.next will return the error
		}
	}
	res, err := m.next.RoundTrip(r)
	if err != nil {
		m.ca.count("unreachable")
		return nil, err
	}
	switch {
	case res.StatusCode < 400:
		m.ca.count("ok")
	case res.StatusCode == http.StatusTooManyRequests:
		m.ca.count("limited")
	default:
		m.ca.count("error")
	}
	m.readHeader(res)
	res.Body = struct {
		io.Reader
		io.Closer
	}{io.LimitReader(res.Body, maxResponse), res.Body}
	return res, nil
}

// readHeader takes the CA's clock from the Date header, and the requested pause from Retry-After.
func (m *meter) readHeader(res *http.Response) {
	if at, err := http.ParseTime(res.Header.Get("Date")); err == nil {
		m.ca.mu.Lock()
		m.ca.difference, m.ca.date, m.ca.received = at.Sub(m.ca.opts.Now()), at, time.Now()
		m.ca.mu.Unlock()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.status = res.StatusCode
	if res.StatusCode < 400 {
		return
	}
	m.retryAfter = 0
	text := res.Header.Get("Retry-After")
	if seconds, err := strconv.Atoi(text); err == nil && seconds > 0 {
		m.retryAfter = min(time.Duration(min(seconds, int(maxPause/time.Second)))*time.Second, maxPause)
	} else if at, err := http.ParseTime(text); err == nil {
		m.retryAfter = min(max(0, at.Sub(m.ca.opts.Now().Add(m.ca.skew()))), maxPause)
	}
}

// requestedPause returns the pause that the CA asked for in its last error response.
func (m *meter) requestedPause() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.retryAfter
}

// rejected reports whether the CA rejected the last request permanently. The HTTP status decides this, because not
// every rejection carries a problem document.
func (m *meter) rejected() bool {
	status := m.lastStatus()
	return status/100 == 4 && status != http.StatusTooManyRequests
}

func (m *meter) lastStatus() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.status
}

func (c *ca) count(result string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[result]++
}

// login returns the account at the CA. If the CA does not know the key, login creates the account.
func (c *ca) login(ctx context.Context, to *client, a *config.ACMESettings, saved account) (acme.Account, error) {
	key, err := decodeKey(saved.Key)
	if err != nil {
		return acme.Account{}, err
	}
	known := saved.Thumbprint + " " + a.URL()
	c.mu.Lock()
	location := c.locations[known]
	c.mu.Unlock()
	out := acme.Account{PrivateKey: key, Location: location, TermsOfServiceAgreed: true}
	if location != "" {
		return out, nil
	}
	if a.Email != "" {
		out.Contact = []string{"mailto:" + a.Email}
	}
	if a.EAB != nil {
		mac, err := c.opts.Read(a.EAB.KeyFile)
		if err != nil {
			return out, fmt.Errorf("read acme.eab.key_file: %w", err)
		}
		text := strings.TrimRight(strings.TrimSpace(string(textfile.Decode(mac))), "=")
		if err := out.SetExternalAccountBinding(ctx, &to.Client, acme.EAB{KeyID: a.EAB.ID, MACKey: text}); err != nil {
			return out, fmt.Errorf("bind the account with acme.eab: %w", err)
		}
	}
	if out, err = to.NewAccount(ctx, out); err != nil {
		return out, fmt.Errorf("create an account at the CA: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.locations[known] = out.Location
	return out, nil
}

// forget clears the cached account URLs, so that the next login asks the CA again.
func (c *ca) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.locations)
}
