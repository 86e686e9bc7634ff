package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// A check exercises a feature that the programs of the site do not use. It has its own nodes on loopback, and must lose nothing.
type check struct {
	name   string
	config string // continues the routes of frame
	rows   []string
	run    func(*setup) ([]result, error) // returns a result for each row
}

type result struct{ lost, of int }

var checks = []check{tokens, streams, limits, pages, tracing}

// visitors is the number of concurrent users of a check.
const visitors = 40

// A setup is the nodes and servers of one check.
type setup struct {
	config     string
	dir        string // {files} in configurations
	nodes      []*rig.Running
	generation int
	client     *http.Client // repeats a request if an idle connection closes, as browsers do
	undo       []func()
}

// verify runs the check, prints its rows, and returns the losses.
func (c check) verify(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "applications-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := os.Chmod(dir, 0o755); err != nil { // for workers without privileges
		return err
	}
	t := &setup{config: c.config, dir: dir, client: clientAt("127.0.0.1")}
	results, err := c.run(t)
	t.client.CloseIdleConnections()
	for _, f := range slices.Backward(t.undo) {
		f()
	}
	for i, r := range results {
		fmt.Printf("%s: lost %d of %d %s\n", c.name, r.lost, r.of, c.rows[i])
		if r.lost > 0 {
			err = errors.Join(err, fmt.Errorf("lost %d %s", r.lost, c.rows[i]))
		}
	}
	return errors.Join(err, ctx.Err())
}

// frame begins the configuration. Each reload changes its route, so that none is skipped as unchanged.
const frame = `{cluster}
listeners:
  web: { bind: "127.0.0.1:{port}"{listener} }
  other: { bind: "127.0.0.1:{h2}" }
routes:
  - { match: { listener: other }, respond: { status: 200, body: generation-0 } }`

// start runs a number of nodes. helper is the address of a further server, {helper} in configurations; pairs are other
// placeholders with their values.
func (t *setup) start(nodes int, origin, helper string, pairs ...string) error {
	key, err := exec.Command("bin/lbctl", "cluster", "key", "new").Output()
	if err := errors.Join(err, os.WriteFile(filepath.Join(t.dir, "key"), key, 0o600)); err != nil {
		return err
	}
	first := rig.FreeAddr()
	for i, gossip := 0, first; i < nodes; i, gossip = i+1, rig.FreeAddr() {
		p, member := rig.LBD(frame+t.config+"\n"), ""
		if nodes > 1 {
			p.Config = strings.Replace(p.Config, "node: {", fmt.Sprintf("node: { name: edge-%d,", i), 1)
			member = fmt.Sprintf("cluster: { bind: %q, join: [%q], key_file: %s/key }", gossip, first, t.dir)
		}
		p.Config = strings.NewReplacer(append(pairs, "{cluster}", member, "{listener}", "")...).Replace(p.Config)
		n, err := p.Start(origin, "{helper}", helper, "{files}", t.dir)
		if err != nil {
			return err
		}
		t.nodes, t.undo = append(t.nodes, n), append(t.undo, n.Stop)
	}
	return until(t.ready)
}

// ready returns nil if all nodes have met, and serve the last configuration.
func (t *setup) ready() error {
	for _, n := range t.nodes {
		if s, err := n.Node().Status(); err != nil || len(t.nodes) > 1 && !s.AllServe(len(t.nodes)) {
			return errors.Join(fmt.Errorf("the nodes are %+v", s.Nodes), err)
		}
		if err := get(t.client, n.H2, nil).is(200, fmt.Sprint("generation-", t.generation)); err != nil {
			return err
		}
	}
	return nil
}

// reload replaces texts in the configuration, and returns when all nodes use it.
func (t *setup) reload(pairs ...string) error {
	t.generation++
	edit := strings.NewReplacer(append(pairs, fmt.Sprint("generation-", t.generation-1), fmt.Sprint("generation-", t.generation))...)
	for _, n := range t.nodes {
		text, err := os.ReadFile(n.File)
		if err != nil {
			return err
		}
		if err := errors.Join(n.Node().Configure(edit.Replace(string(text))), n.Node().Ctl("config", "reload")); err != nil {
			return err
		}
	}
	return until(t.ready)
}

func (t *setup) fiveReloads() (err error) {
	for i := 0; i < 5 && err == nil; i++ {
		err = t.reload()
		time.Sleep(500 * time.Millisecond) // so that each generation gets requests
	}
	return err
}

func clientAt(address string) *http.Client {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(address)}}
	return &http.Client{
		Timeout: 20 * time.Second, Transport: &http.Transport{DialContext: dialer.DialContext, MaxIdleConnsPerHost: 2 * visitors},
	}
}

// serve runs an HTTP server until the end of the check.
func (t *setup) serve(h http.HandlerFunc) *httptest.Server {
	s := httptest.NewServer(h)
	t.undo = append(t.undo, s.Close)
	return s
}

// backend responds with the value of a request header.
func (t *setup) backend(header string) *httptest.Server {
	return t.serve(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, r.Header.Get(header))
	})
}

func addressOf(s *httptest.Server) string { return s.Listener.Addr().String() }

func until(check func() error) error { return rig.Until(context.Background(), patience, check) }

// A response has the status 0 and the error as its body if the request failed.
type response struct {
	status int
	body   string
}

func get(client *http.Client, url string, header http.Header) response {
	q, err := http.NewRequest("GET", "http://"+url, nil)
	if err != nil {
		return response{body: err.Error()}
	}
	q.Header = header
	r, err := client.Do(q)
	if err != nil {
		return response{body: err.Error()}
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return response{body: err.Error()}
	}
	return response{r.StatusCode, string(body)}
}

func (t *setup) get(header http.Header) response { return get(t.client, t.nodes[0].Addr, header) }

func (r response) is(status int, body string) error {
	if r.status != status || r.body != body {
		return fmt.Errorf("got %d %.200q, want %d %q", r.status, r.body, status, body)
	}
	return nil
}

// round lets n users act at once, and counts their errors.
func round(n int, act func(user int) error) result {
	var lost atomic.Int64
	var done sync.WaitGroup
	for user := range n {
		done.Go(func() {
			if act(user) != nil {
				lost.Add(1)
			}
		})
	}
	done.Wait()
	return result{int(lost.Load()), n}
}

func (r *result) add(o result) { r.lost, r.of = r.lost+o.lost, r.of+o.of }

// during waits until an action succeeds, so that a wrong configuration is an error and not a loss.
// Then all users repeat it with pauses of 50 ms, until a second after the events.
func during(events func() error, act func(user int) error) (result, error) {
	if err := until(func() error { return act(0) }); err != nil {
		return result{}, errors.Join(errors.New("before any event"), err)
	}
	sum := round(visitors, act)
	ended := make(chan error)
	go func() {
		err := events()
		time.Sleep(time.Second)
		ended <- err
	}()
	for {
		sum.add(round(visitors, act))
		select {
		case err := <-ended:
			return sum, err
		case <-time.After(50 * time.Millisecond):
		}
	}
}
