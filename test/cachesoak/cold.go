package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	coldClients = 1000
	dripPieces  = 20
	dripPause   = 100 * time.Millisecond
	dripPiece   = 1 << 10
	// dripLead is the time from the first request of an object to the first byte. All clients
	// have sent their request by then.
	dripLead = time.Second

	// firstByteLimit is how much later than from the origin the median client may get the
	// first byte, if the machine has time for all of them.
	firstByteLimit = 20 * time.Millisecond
)

// drip is an origin that sends each object slowly, to all requests at the same time.
type drip struct {
	mu      sync.Mutex // guards objects and their fields
	objects map[string]*dripped
}

type dripped struct {
	due         time.Time // when to send the first byte
	fetches     int
	first, last time.Time // when the first request got its first and its last byte
}

func (d *drip) object(path string) *dripped {
	d.mu.Lock()
	defer d.mu.Unlock()
	o := d.objects[path]
	if o == nil {
		o = &dripped{due: time.Now().Add(dripLead)}
		d.objects[path] = o
	}
	return o
}

func (d *drip) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	o := d.object(r.URL.Path)
	d.mu.Lock()
	o.fetches++
	d.mu.Unlock()
	w.Header().Set("Cache-Control", "max-age=86400")
	w.Header().Set("Content-Length", fmt.Sprint(dripPieces*dripPiece))
	body := dripBody()
	for i := range dripPieces {
		time.Sleep(time.Until(o.due.Add(time.Duration(i) * dripPause)))
		d.note(&o.first)
		if _, err := io.CopyN(w, body, dripPiece); err != nil {
			return
		}
		w.(http.Flusher).Flush()
	}
	d.note(&o.last)
}

// note keeps the time of the first call.
func (d *drip) note(t *time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if t.IsZero() {
		*t = time.Now()
	}
}

func dripBody() *rig.Pattern { return &rig.Pattern{ID: 1, Size: dripPieces * dripPiece} }

// spread is the result of a round: delays behind the origin.
type spread struct {
	fetches                     int
	firstMedian, firstMax, last time.Duration
}

// cold compares lbd with the other caches, and with clients that are connected to the origin
// directly. Those show the delay of this machine and of the clients themselves.
func cold(p plan) (verdict, error) {
	d := &drip{objects: map[string]*dripped{}}
	origin, err := rig.HTTPOrigin(&http.Server{Handler: d})
	if err != nil {
		return verdict{}, err
	}
	defer origin.Close()
	addresses := map[string]string{"direct": origin.Addr}
	names := []string{"direct"}
	for _, proxy := range []rig.Proxy{lbd, varnish, nginx, haproxy} {
		r, err := proxy.Start(origin.Addr, "{memory}", "64")
		if err != nil {
			return verdict{}, err
		}
		defer r.Stop()
		names = append(names, proxy.Name)
		addresses[proxy.Name] = r.Addr
	}
	results := map[string][]spread{}
	for round := range p.rounds {
		for i := range names { // each round begins with another cache
			name := names[(i+round)%len(names)]
			s, err := d.round(addresses[name], fmt.Sprintf("/%s/%d", name, round))
			if err != nil {
				return verdict{}, fmt.Errorf("%s: %w", name, err)
			}
			results[name] = append(results[name], s)
		}
	}
	return judgeCold(names, results), nil
}

func judgeCold(names []string, results map[string][]spread) verdict {
	fmt.Printf("%d clients, medians of %d rounds, ms after the origin\n", coldClients, len(results["lbd"]))
	fmt.Printf("%-8s %8s %12s %10s %10s\n", "", "fetches", "first byte", "slowest", "last byte")
	medians := map[string]spread{}
	for _, name := range names {
		m := summarize(results[name])
		medians[name] = m
		fmt.Printf("%-8s %8d %12.1f %10.1f %10.1f\n", name, m.fetches, ms(m.firstMedian), ms(m.firstMax), ms(m.last))
	}
	own, peer := medians["lbd"], medians["varnish"]
	limit := max(firstByteLimit, medians["direct"].firstMedian) // a busy machine delays all clients
	return verdict{
		ok: own.fetches == 1 && own.firstMedian <= limit && own.firstMax <= peer.firstMax && own.last <= peer.last,
		text: fmt.Sprintf("%d fetch for %d clients; first byte %.1f ms after the origin's (limit %.0f, "+
			"or that of clients without a proxy, %.1f), at the slowest client %.1f (Varnish %.1f); "+
			"last client %.1f ms after its end (Varnish %.1f)",
			own.fetches, coldClients, ms(own.firstMedian), ms(firstByteLimit), ms(medians["direct"].firstMedian),
			ms(own.firstMax), ms(peer.firstMax), ms(own.last), ms(peer.last)),
	}
}

func ms(d time.Duration) float64 { return d.Seconds() * 1e3 }

// summarize returns the largest number of fetches and the medians of the times.
func summarize(all []spread) (m spread) {
	var first, slowest, last []time.Duration
	for _, s := range all {
		m.fetches = max(m.fetches, s.fetches)
		first, slowest, last = append(first, s.firstMedian), append(slowest, s.firstMax), append(last, s.last)
	}
	m.firstMedian, m.firstMax, m.last = rig.Median(first), rig.Median(slowest), rig.Median(last)
	return m
}

// round lets all clients request an object at once.
func (d *drip) round(address, path string) (spread, error) {
	clients := make([]*client, coldClients)
	for i := range clients {
		c, err := dial(address)
		if err != nil {
			return spread{}, err
		}
		defer c.Close()
		clients[i] = c
	}
	first, last, errs := make([]time.Time, coldClients), make([]time.Time, coldClients), make([]error, coldClients)
	var running sync.WaitGroup
	for i, c := range clients {
		running.Go(func() { first[i], last[i], errs[i] = c.receive(path) })
	}
	running.Wait()
	for _, err := range errs {
		if err != nil {
			return spread{}, err
		}
	}
	o := d.object(path)
	d.mu.Lock()
	defer d.mu.Unlock()
	s := spread{fetches: o.fetches}
	delays := make([]time.Duration, coldClients)
	for i := range clients {
		delays[i] = first[i].Sub(o.first)
		s.last = max(s.last, last[i].Sub(o.last))
	}
	s.firstMedian, s.firstMax = rig.Median(delays), rig.Quantile(delays, 1)
	return s, nil
}

// receive returns when the first byte and the last byte of a response arrived.
func (c *client) receive(path string) (first, last time.Time, err error) {
	c.SetDeadline(time.Now().Add(patience))
	if _, err := io.WriteString(c, "GET "+path+" HTTP/1.1\r\nHost: "+host+"\r\n\r\n"); err != nil {
		return first, last, err
	}
	if _, err := c.r.Peek(1); err != nil {
		return first, last, err
	}
	first = time.Now()
	res, err := http.ReadResponse(c.r, nil)
	if err != nil {
		return first, last, err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return first, last, fmt.Errorf("%s", res.Status)
	}
	err = dripBody().Check(res.Body, make([]byte, 4<<10))
	return first, time.Now(), err
}

// client is a keep-alive connection.
type client struct {
	net.Conn
	r *bufio.Reader
}

func dial(address string) (*client, error) {
	c, err := net.DialTimeout("tcp", address, patience)
	if err != nil {
		return nil, err
	}
	return &client{Conn: c, r: bufio.NewReader(c)}, nil
}
