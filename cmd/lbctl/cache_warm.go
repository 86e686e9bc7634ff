package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/words"
)

// maxWarmed is the most URLs that one `lbctl cache warm` command accepts.
const maxWarmed = 100_000

// warmed is the result of requesting one URL.
type warmed struct {
	URL    string `json:"url"`
	Status int    `json:"status,omitempty"` // 0 if there was no response
	// Cache says what the cache did: "hit", "stored", "refreshed", "passed" or "not stored: REASON". It is empty if lbd
	// sent no Cache-Status header.
	Cache string        `json:"cache,omitempty"`
	Bytes int64         `json:"bytes"`
	Took  time.Duration `json:"took_ns"`
	Error string        `json:"error,omitempty"`
}

// warmer requests URLs from the listeners of this node.
type warmer struct {
	listeners []admin.Listener
	name      string // name of the listener to use; "" picks one for each URL by scheme and port
	header    map[string]string
	timeout   time.Duration
	clients   sync.Map // *http.Client by listener
}

func (c *ctl) cacheWarm() *cobra.Command {
	var w warmer
	var headers []string
	var parallel int
	cmd := &cobra.Command{Use: "warm [URL...]", Short: "Request URLs, so that the cache stores their responses",
		Long: `Request URLs from this node's own listeners, so that the cache stores the responses.
Without arguments, lbctl reads the URLs from stdin, one per line. It follows no
redirects.

If a response has a Vary header, only the variant for the headers that you send is
stored. For example, to store the variant that browsers ask for, add
--header 'accept-encoding=gzip, deflate, br, zstd'.

The exit code is 1 if a URL got an incomplete response or a status of 400 or above.`,
		Example: "  curl -s https://shop.example/sitemap.txt | lbctl cache warm"}
	f := cmd.Flags()
	f.IntVar(&parallel, "parallel", 8, "number of concurrent requests, 1 to 256")
	f.DurationVar(&w.timeout, "timeout", 30*time.Second, "timeout for each request")
	f.StringArrayVarP(&headers, "header", "H", nil, "request header as NAME=VALUE; may be repeated")
	f.StringVar(&w.name, "listener", "", "listener that receives the requests (default: selected by scheme and port)")
	cmd.RegisterFlagCompletionFunc("listener", c.completeListener)
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if parallel < 1 || parallel > 256 {
			return usage{fmt.Errorf("--parallel %d: use 1 to 256", parallel)}
		}
		w.header, err = parseHeaders(headers)
		if err != nil {
			return err
		}
		urls := args
		if len(urls) == 0 {
			if urls, err = readURLs(c.in); err != nil {
				return err
			}
		}
		ctx, cancel := withTimeout(cmd)
		s, err := c.client().Status(ctx)
		cancel()
		if err != nil {
			return err
		}
		w.listeners = s.Listeners
		return c.showWarmed(w.run(cmd.Context(), urls, parallel))
	}
	return cmd
}

// readURLs reads one URL per line.
func readURLs(in io.Reader) (urls []string, err error) {
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		if line := strings.TrimSpace(lines.Text()); line != "" {
			urls = append(urls, line)
		}
		if len(urls) > maxWarmed {
			return nil, fmt.Errorf("stdin has more than %d URLs; use several runs", maxWarmed)
		}
	}
	return urls, lines.Err()
}

// run requests all URLs, with at most parallel requests at a time. The results are in the same order as the URLs.
func (w *warmer) run(ctx context.Context, urls []string, parallel int) []warmed {
	results := make([]warmed, len(urls))
	next := make(chan int)
	var workers sync.WaitGroup
	for range min(parallel, len(urls)) {
		workers.Go(func() {
			for i := range next {
				results[i] = w.request(ctx, urls[i])
			}
		})
	}
	for i := range urls {
		next <- i // no need to check ctx: after an interrupt, the remaining requests fail at once
	}
	close(next)
	workers.Wait()
	return results
}

func (w *warmer) request(ctx context.Context, text string) warmed {
	began := time.Now()
	out := warmed{URL: text}
	err := w.get(ctx, &out)
	out.Took = time.Since(began)
	if err != nil {
		if u := (*url.Error)(nil); errors.As(err, &u) {
			err = u.Err // strip the URL from the error, because the output already shows it
		}
		out.Error = err.Error()
	}
	return out
}

func (w *warmer) get(ctx context.Context, out *warmed) error {
	u, err := url.Parse(out.URL)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return errors.New("not a URL such as http://shop.example/cart")
	}
	l, err := w.listenerFor(u)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, w.timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, out.URL, nil)
	if err != nil {
		return err
	}
	for name, value := range w.header {
		r.Header.Set(name, value)
	}
	res, err := w.client(l).Do(r)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	out.Status, out.Cache = res.StatusCode, cacheOutcome(res.Header)
	out.Bytes, err = io.Copy(io.Discard, res.Body)
	if err != nil {
		return fmt.Errorf("the response is incomplete: %w", err)
	}
	if res.StatusCode >= 400 {
		return errors.New(res.Status)
	}
	return nil
}

// listenerFor selects the listener as `lbctl explain` does.
func (w *warmer) listenerFor(u *url.URL) (admin.Listener, error) {
	port := cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme])
	for _, l := range w.listeners {
		bind, err := netip.ParseAddrPort(l.Bind)
		if err == nil && l.Protocol == u.Scheme && (l.Name == w.name || w.name == "" && fmt.Sprint(bind.Port()) == port) {
			return l, nil
		}
	}
	if w.name != "" {
		return admin.Listener{}, fmt.Errorf("no listener %s accepts %s", w.name, u.Scheme)
	}
	return admin.Listener{}, fmt.Errorf("no listener accepts %s on port %s", u.Scheme, port)
}

// client returns an HTTP client that always connects to the listener l, regardless of the URL's host.
func (w *warmer) client(l admin.Listener) *http.Client {
	if c, ok := w.clients.Load(l.Name); ok {
		return c.(*http.Client)
	}
	at, _ := netip.ParseAddrPort(l.Bind) // cannot fail, because listenerFor has parsed the address
	if at.Addr().IsUnspecified() {
		at = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), at.Port())
	}
	c, _ := w.clients.LoadOrStore(l.Name, &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "tcp", at.String())
			},
			MaxIdleConnsPerHost: 256, DisableCompression: true,
			// Skipping verification is safe, because the connection never leaves this host.
			TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		},
	})
	return c.(*http.Client)
}

// cacheOutcome returns what lbd's cache did, according to the last member of the Cache-Status header (RFC 9211).
func cacheOutcome(h http.Header) string {
	all := strings.Join(h.Values("Cache-Status"), ",")
	name, parameters, _ := strings.Cut(strings.TrimSpace(all[strings.LastIndexByte(all, ',')+1:]), ";")
	if name != "edge" {
		return ""
	}
	result := "passed"
	for p := range strings.SplitSeq(parameters, ";") {
		switch name, value, _ := strings.Cut(strings.TrimSpace(p), "="); {
		case name == "hit", name == "stored":
			return name
		case name == "fwd-status":
			result = "refreshed"
		case name == "detail":
			return "not stored: " + value
		}
	}
	return result
}

// showWarmed prints the results. It returns an error if any request failed.
func (c *ctl) showWarmed(all []warmed) error {
	t := &table{heads: []string{"STATUS", "CACHE", "SIZE", "TIME", "URL", "ERROR"}}
	failed := 0
	for _, w := range all {
		if w.Error != "" {
			failed++
		}
		status := "-"
		if w.Status > 0 {
			status = fmt.Sprint(w.Status)
		}
		t.add(w.URL, status, w.Cache, size(w.Bytes), took(w.Took), w.URL, w.Error)
	}
	if err := c.show(all, t); err != nil {
		return err
	}
	if failed > 0 {
		return fmt.Errorf("%d of %s failed", failed, words.Plural(len(all), "URL"))
	}
	return nil
}
