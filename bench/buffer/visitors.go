package main

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// startApplication serves /ID/SIZE with four workers, each of which handles one request at a time. Like gunicorn in the
// recipe, it uses a Unix socket, whose buffers are too small to hide a slow client.
func startApplication() (socket string, _ error) {
	socket = fmt.Sprintf("%s/buffer-%d.sock", os.TempDir(), os.Getpid())
	ln, err := net.Listen("unix", socket)
	if err != nil {
		return "", err
	}
	workers := make(chan []byte, 4)
	for range cap(workers) {
		workers <- make([]byte, 64<<10)
	}
	go http.Serve(ln, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { // ends with the process
		scratch := <-workers
		defer func() { workers <- scratch }()
		var body rig.Pattern
		_, _ = fmt.Sscanf(r.URL.Path, "/%d/%d", &body.ID, &body.Size)
		if r.Method == "GET" {
			w.Header().Set("Content-Length", fmt.Sprint(body.Size))
			_, _ = io.CopyBuffer(struct{ io.Writer }{w}, &body, scratch)
		} else if body.Check(r.Body, scratch) != nil {
			w.WriteHeader(http.StatusBadRequest)
		}
	}))
	return socket, os.Chmod(socket, 0o666)
}

// window is the receive window of a visitor, in TCP and HTTP/2.
const window = 64 << 10

func newClient(usesHTTP2 bool) *http.Client {
	dialer := net.Dialer{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			// With the huge segments of the loopback device, the proxy's kernel would take a whole download at once.
			_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, 1460)
			_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, window)
		})
	}}
	return &http.Client{Timeout: 10 * rounds.Length, Transport: &http.Transport{
		DialContext: dialer.DialContext, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		ForceAttemptHTTP2: usesHTTP2, HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: window},
	}}
}

// crowd describes visitors who each take the length of a round for their transfer.
type crowd struct {
	url                      string
	uploads, downloads, size int
	spread                   time.Duration // over which they arrive
}

// visit runs the transfers, and calls sample every 10 ms meanwhile.
func (c crowd) visit(sample func() error) (err error) {
	done := make(chan error)
	start := func(n int, transfer func(*http.Client, string, *rig.Pattern, time.Duration) error) {
		for i := range n {
			time.AfterFunc(c.spread*time.Duration(i)/time.Duration(n), func() {
				client := newClient(i%2 == 1)
				defer client.CloseIdleConnections()
				done <- transfer(client, c.url, &rig.Pattern{ID: uint64(i), Size: c.size}, rounds.Length)
			})
		}
	}
	start(c.uploads, upload)
	start(c.downloads, download)
	for left, tick := c.uploads+c.downloads, time.Tick(10*time.Millisecond); left > 0; {
		select {
		case failed := <-done:
			err, left = cmp.Or(err, failed), left-1
		case <-tick:
			err = cmp.Or(err, sample())
		}
	}
	return err
}

func upload(c *http.Client, url string, body *rig.Pattern, length time.Duration) error {
	r, _ := http.NewRequest("POST", fmt.Sprintf("%s/%d/%d", url, body.ID, body.Size), &slowReader{body, time.Now(), length, body.Size})
	r.ContentLength = int64(body.Size)
	res, err := c.Do(r)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != 200 {
		return fmt.Errorf("an upload got %s", res.Status)
	}
	return nil
}

func download(c *http.Client, url string, body *rig.Pattern, length time.Duration) error {
	res, err := c.Get(fmt.Sprintf("%s/%d/%d", url, body.ID, body.Size))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	return body.Check(&slowReader{res.Body, time.Now(), length, body.Size}, make([]byte, min(body.Size, window)))
}

// slowReader spreads the reading of `size` bytes over a length of time.
type slowReader struct {
	from   io.Reader
	due    time.Time
	length time.Duration
	size   int
}

func (r *slowReader) Read(p []byte) (int, error) {
	time.Sleep(time.Until(r.due))
	n, err := r.from.Read(p[:min(len(p), 16<<10)])
	r.due = r.due.Add(r.length * time.Duration(n) / time.Duration(r.size))
	return n, err
}
