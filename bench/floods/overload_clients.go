package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	clientTimeout = 3 * time.Second
	atOnce        = 20_000 // clients, at most
)

// outcome is the result of a load.
type outcome struct {
	mu   sync.Mutex
	ends map[string]int // by kind: "200", "503 REASON", or an error
	took []time.Duration

	earlier         []time.Duration // response times of the earlier clients
	earlierFailed   int
	earlierRejected int    // with the reason memory_limit
	failure         string // the last one
	died            bool   // a process of the proxy ended
}

func (c *outcome) add(how string, took time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ends[how]++
	if how == "200" {
		c.took = append(c.took, took)
	}
}

func (c *outcome) goodput() float64   { return float64(c.ends["200"]) / length.Seconds() }
func (c *outcome) p99() time.Duration { return rig.Quantile(c.took, 0.99) }

// list returns the number of rejected requests by reason, or of those without a response by
// error.
func (c *outcome) list(refused bool) string {
	var hows []string
	for how := range c.ends {
		if how != "200" && strings.HasPrefix(how, "503") == refused {
			hows = append(hows, how)
		}
	}
	slices.SortFunc(hows, func(a, b string) int { return cmp.Or(c.ends[b]-c.ends[a], strings.Compare(a, b)) })
	for i, how := range hows {
		hows[i] = fmt.Sprintf("%d %s", c.ends[how], strings.TrimPrefix(how, "503 "))
	}
	return cmp.Or(strings.Join(hows, ", "), "0")
}

// offer starts clients at a fixed rate, without waiting for their responses.
func (o *overload) offer(addr string, perSecond float64) *outcome {
	c := &outcome{ends: map[string]int{}}
	var all sync.WaitGroup
	slots := make(chan bool, atOnce)
	began := time.Now()
	for i := 0; i < int(perSecond*length.Seconds()); i++ {
		time.Sleep(time.Until(began.Add(time.Duration(float64(i) / perSecond * float64(time.Second)))))
		select {
		case slots <- true:
		default:
			c.add("the load exceeds this machine's capacity", 0)
			continue
		}
		all.Go(func() {
			defer func() { <-slots }()
			start := time.Now()
			how := once(addr, o.from(i), o.request)
			c.add(how, time.Since(start))
		})
	}
	all.Wait()
	return c
}

// once sends one request on a new connection.
func once(addr, from, request string) string {
	d := net.Dialer{Timeout: clientTimeout, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	conn, err := d.Dial("tcp", addr)
	if err != nil {
		return errorText("connect", err)
	}
	defer conn.Close()
	conn.(*net.TCPConn).SetLinger(0) // leaves no port in TIME_WAIT
	conn.SetDeadline(time.Now().Add(clientTimeout))
	go io.WriteString(conn, request) // a rejection may arrive before the request is written
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return errorText("response", err)
	}
	body, err := io.ReadAll(res.Body)
	switch {
	case err != nil:
		return errorText("body", err)
	case res.StatusCode == 200:
		return "200"
	}
	_, reason, _ := strings.Cut(strings.TrimSpace(string(body)), ": ")
	if strings.Contains(reason, "<") || len(reason) > 40 {
		reason = "" // a page
	}
	return strings.TrimSpace(fmt.Sprintf("%d %s", res.StatusCode, reason))
}

func errorText(at string, err error) string {
	var late net.Error
	switch {
	case errors.As(err, &late) && late.Timeout():
		return at + ": timeout"
	case errors.Is(err, syscall.ECONNRESET):
		return at + ": reset"
	case errors.Is(err, syscall.ECONNREFUSED):
		return at + ": refused"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return at + ": closed"
	}
	return at + ": " + err.Error()
}

// earlierClients connected before the load.
type earlierClients []rig.Probe

func connect(addr string) (all earlierClients, err error) {
	for range earlier {
		all = append(all, rig.Probe{
			URL: "http://" + addr + "/", Client: &http.Client{Timeout: clientTimeout, Transport: &http.Transport{MaxConnsPerHost: 1}},
		})
	}
	for _, p := range all {
		err = errors.Join(err, p.Get())
	}
	return all, err
}

func (e earlierClients) close() {
	for _, p := range e {
		p.Client.CloseIdleConnections()
	}
}

// during sends requests while a load lasts, and adds their outcome to that of the load.
func (e earlierClients) during(load func() *outcome) (out *outcome) {
	for _, s := range rig.Watch(e, earlierPace, func() { out = load() }) {
		out.earlier = append(out.earlier, s.Took)
		switch {
		case s.Err == nil:
		case strings.Contains(s.Err.Error(), "503 Service Unavailable: memory_limit"):
			out.earlierRejected++
		default:
			out.earlierFailed++
			out.failure = s.Err.Error()
		}
	}
	return out
}
