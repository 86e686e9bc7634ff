package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
)

const (
	connections = 30
	pause       = 100 * time.Millisecond // between the requests of a connection
	patience    = 10 * time.Second       // for a response
)

// Additional connections begin all the time, so that some begin in each short state of the cluster.
const (
	arrivalEvery = 25 * time.Millisecond
	arrivalPause = 2 * time.Second
	arrivalLife  = 20 * time.Second
)

// rejected counts the connections that no node accepted.
const rejected = "rejected"

// load keeps connections to the VIP open, and sends requests on them.
type load struct {
	client *l4test.Namespace
	roots  *x509.CertPool
	vip    string
	ctx    context.Context // ends with close
	stop   context.CancelFunc
	done   sync.WaitGroup

	mu   sync.Mutex
	lost map[string]int // connections without a response, by the node that served them
	log  []byte         // a line for each lost connection
	used int            // connections that got a response
	last time.Time      // when the last response arrived
	gap  time.Duration  // the longest time without a response
}

// startLoad opens connections to port 80 and, with certificates of a CA, to port 443.
func startLoad(client *l4test.Namespace, vip string, roots *x509.CertPool) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{client: client, vip: vip, roots: roots, ctx: ctx, stop: cancel, lost: map[string]int{}, last: time.Now()}
	for i := range connections {
		l.done.Go(func() {
			for ctx.Err() == nil {
				l.hold(ctx, roots != nil && i%2 == 0, pause)
			}
		})
	}
	return l
}

// addArrivals opens further connections at a constant rate.
func (l *load) addArrivals() {
	l.done.Go(func() {
		for ; l.ctx.Err() == nil; time.Sleep(arrivalEvery) {
			l.done.Go(func() {
				ctx, cancel := context.WithTimeout(l.ctx, arrivalLife)
				defer cancel()
				l.hold(ctx, false, arrivalPause)
			})
		}
	})
}

func dial(client *l4test.Namespace, addr string) (c net.Conn, err error) {
	err = client.Do(func() (err error) { c, err = net.DialTimeout("tcp", addr, patience); return err })
	return c, err
}

// hold sends requests on one connection until the server announces its end.
func (l *load) hold(ctx context.Context, secure bool, pause time.Duration) {
	port := ":80"
	if secure {
		port = ":443"
	}
	opened := time.Now()
	c, err := dial(l.client, l.vip+port)
	if err != nil {
		l.mu.Lock()
		l.lose(rejected, opened, err)
		l.mu.Unlock()
		time.Sleep(pause)
		return
	}
	defer c.Close()
	if secure {
		c = tls.Client(c, &tls.Config{RootCAs: l.roots, ServerName: names[0]})
	}
	r, node := bufio.NewReader(c), ""
	for ctx.Err() == nil {
		c.SetDeadline(time.Now().Add(patience))
		from, last, err := request(c, r)
		l.mu.Lock()
		switch {
		case err != nil:
			l.lose(node, opened, err)
		case node == "":
			l.used++
		}
		if err == nil {
			now := time.Now()
			l.gap, l.last = max(l.gap, now.Sub(l.last)), now
		}
		l.mu.Unlock()
		if err == nil {
			node = from
		}
		if err != nil || last {
			return
		}
		time.Sleep(pause)
	}
}

// lose records a lost connection. The caller holds mu.
func (l *load) lose(node string, opened time.Time, err error) {
	const clock = "15:04:05.000"
	l.lost[node]++
	l.log = fmt.Appendf(l.log, "%s opened=%s node=%s %v\n", time.Now().Format(clock), opened.Format(clock), node, err)
}

// flows returns nil once all connections have had a response, so that the node of each is known.
func (l *load) flows() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.used < connections {
		return fmt.Errorf("%d of %d connections got a response", l.used, connections)
	}
	return nil
}

// request returns the name of the node that sent the response, and whether it is the last one on
// the connection.
func request(c net.Conn, r *bufio.Reader) (node string, last bool, err error) {
	if _, err := fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: %s\r\n\r\n", names[0]); err != nil {
		return "", true, err
	}
	response, err := http.ReadResponse(r, nil)
	if err != nil {
		return "", true, err
	}
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = errors.New(response.Status)
	}
	return string(body), response.Close, err
}

// serveOrigin runs the backend of the nodes on the client's host. It responds with the name of
// the node that sent the request.
func serveOrigin(on *l4test.Namespace, addr string) (*http.Server, error) {
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from, _, _ := net.SplitHostPort(r.RemoteAddr)
		fmt.Fprint(w, "edge-"+from[len("10.88.0."):])
	})}
	return server, on.Do(func() error {
		l, err := net.Listen("tcp", addr)
		if err == nil {
			go server.Serve(l) // ends with Close
		}
		return err
	})
}

// end returns the connections lost so far, by node, and forgets them.
func (l *load) end() map[string]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	lost := l.lost
	l.lost, l.gap, l.last = map[string]int{}, 0, time.Now()
	return lost
}

// silence returns the longest time without a response since the last call of end.
func (l *load) silence() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(l.gap, time.Since(l.last))
}

func (l *load) close() {
	l.stop()
	l.done.Wait()
}
