package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	users    = 40
	patience = time.Minute // for starts and reloads on a busy host
)

// A trial is one experiment with one proxy.
type trial struct {
	proxy, config string
	dir           string // {files} in configurations
	nodes         []*rig.Running
	generation    int
	client        *http.Client // repeats a request if an idle connection closes, as browsers do
	undo          []func()
}

func (e experiment) try(proxy string) ([]result, error) {
	dir, err := os.MkdirTemp("", "features-")
	if err != nil {
		return nil, err
	}
	t := &trial{proxy: proxy, config: e.configs[proxy], dir: dir, client: clientAt("127.0.0.1")}
	defer func() {
		t.client.CloseIdleConnections()
		for _, f := range slices.Backward(t.undo) {
			f()
		}
		os.RemoveAll(dir)
	}()
	if err := os.Chmod(dir, 0o755); err != nil { // for workers without privileges
		return nil, err
	}
	return e.run(t)
}

func clientAt(address string) *http.Client {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(address)}}
	return &http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{DialContext: dialer.DialContext, MaxIdleConnsPerHost: 2 * users}}
}

// serve runs an HTTP server until the end of the trial.
func (t *trial) serve(h http.HandlerFunc) *httptest.Server {
	s := httptest.NewServer(h)
	t.undo = append(t.undo, s.Close)
	return s
}

// backend responds with the value of a request header, and names itself in the header Backend.
func (t *trial) backend(header string) *httptest.Server {
	return t.serve(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Backend", fmt.Sprint(r.Context().Value(http.LocalAddrContextKey)))
		io.WriteString(w, r.Header.Get(header))
	})
}

func addressOf(s *httptest.Server) string { return s.Listener.Addr().String() }

// daemon runs a program until stop or the end of the trial, and waits until it listens.
func (t *trial) daemon(name, address string, args ...string) (stop func(), err error) {
	path, err := program(name)
	if err != nil {
		return nil, err
	}
	c := exec.Command(path, args...)
	c.Dir = t.dir
	if err := c.Start(); err != nil {
		return nil, err
	}
	stop = sync.OnceFunc(func() { c.Process.Kill(); c.Wait() })
	t.undo = append(t.undo, stop)
	if err := rig.AwaitListener(address); err != nil {
		return stop, fmt.Errorf("%s: %w", name, err)
	}
	return stop, nil
}

func until(check func() error) error { return rig.Until(context.Background(), patience, check) }

// A response has the status 0 and the error as its body if the request failed.
type response struct {
	status int
	header http.Header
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
	return response{r.StatusCode, r.Header, string(body)}
}

func (t *trial) get(header http.Header) response { return get(t.client, t.nodes[0].H2, header) }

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
			if err := act(user); err != nil && lost.Add(1) == 1 && *verbose {
				log.Print(err)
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
	sum := round(users, act)
	ended := make(chan error)
	go func() {
		err := events()
		time.Sleep(time.Second)
		ended <- err
	}()
	for {
		sum.add(round(users, act))
		select {
		case err := <-ended:
			return sum, err
		case <-time.After(50 * time.Millisecond):
		}
	}
}
