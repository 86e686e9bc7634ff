package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"time"
)

const (
	requestEvery = 50 * time.Millisecond // per node
	requestTime  = 30 * time.Second
	response     = "ok"
)

// traffic counts the requests whose node lived from their start to their end.
type traffic struct{ sent, failed atomic.Int64 }

// run sends requests to a node until ctx ends. Every fourth one closes its connection.
func (t *traffic) run(ctx context.Context, s *site, n *host, h *history) {
	client := s.httpClient()
	defer client.CloseIdleConnections()
	for i := 0; ctx.Err() == nil; i++ {
		time.Sleep(requestEvery)
		life := n.life.Load()
		if life == nil {
			client.CloseIdleConnections()
			continue
		}
		err := request(client, n, i%4 == 0)
		if n.life.Load() != life {
			continue
		}
		t.sent.Add(1)
		if err != nil && t.failed.Add(1) <= 10 {
			h.printf("a request to %s failed: %v", n.name, err)
		}
	}
}

func (s *site) httpClient() *http.Client {
	return &http.Client{Timeout: requestTime, Transport: &http.Transport{
		DialContext: func(ctx context.Context, network, address string) (c net.Conn, err error) {
			err = s.origin.Do(func() (err error) {
				c, err = new(net.Dialer).DialContext(ctx, network, address)
				return err
			})
			return c, err
		},
	}}
}

// request sends a POST, which net/http does not repeat after an error.
func request(client *http.Client, n *host, last bool) error {
	q, err := http.NewRequest("POST", "http://"+n.address+":8080/", nil)
	if err != nil {
		return err
	}
	q.Close = last
	res, err := client.Do(q)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if body, err := io.ReadAll(res.Body); err != nil || string(body) != response {
		return fmt.Errorf("%s: %q (%v)", res.Status, body, err)
	}
	return nil
}
