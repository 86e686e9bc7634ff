package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	uploadSize = 3000 // bytes in each request, so that the client sends packets of full size
	downloads  = 5    // every fifth connection also reads slow responses, which outlast a GOAWAY
)

// quicOf returns the address of the HTTP/3 listener.
func quicOf(vip netip.AddrPort) netip.AddrPort { return netip.AddrPortFrom(vip.Addr(), 443) }

// runQUIC keeps one HTTP/3 connection busy, and opens another one after its end. Every second
// client has no connection IDs.
func (l *load) runQUIC(ctx context.Context, client int, o order) {
	rebinds := l.rebinds.Load() // a change between two connections applies to the second one
	for rig.Sleep(ctx, rand.N(think)); ctx.Err() == nil; rig.Sleep(ctx, rand.N(think)) {
		f, life := &flow{kind: http3, Flow: &flows.Flow{Opened: time.Now()}}, l.life.Load()
		var err error
		f.quic, err = rig.DialQUIC(ctx, quicOf(l.target), time.Duration(l.connect.Load()), client%2 == 0)
		if err != nil {
			l.fail(f, "connect", err)
			continue
		}
		l.opened(f)
		switch err := l.useQUIC(ctx, f, life, &rebinds, client%downloads == 0, o); {
		case err == nil:
			l.end(f, tally{Ended: 1})
		case errors.Is(err, rig.ErrGoAway):
			l.end(f, tally{Moved: 1})
		default:
			l.fail(f, "response", err)
		}
	}
}

// useQUIC sends requests until the next generation of connections. After GOAWAY, it completes the
// download.
func (l *load) useQUIC(ctx context.Context, f *flow, life int64, rebinds *int64, download bool, o order) (err error) {
	downloaded := make(chan error, 1)
	if download {
		go func() { downloaded <- l.download(ctx, f) }() // ends with the connection
	}
	every := cmp.Or(o.Every.duration(), think)
	for last := false; !last && ctx.Err() == nil; rig.Sleep(ctx, every/2+rand.N(every)) {
		last = l.life.Load() != life // one more request shows whether the connection has survived
		if err == nil {
			err = l.upload(ctx, f)
		}
		select {
		case failed := <-downloaded:
			return failed
		default:
		}
		if err != nil && !(download && errors.Is(err, rig.ErrGoAway)) {
			return err
		}
		if now := l.rebinds.Load(); now != *rebinds && f.Replies > 0 {
			*rebinds = now
			if err := f.quic.Socket.Move(); err != nil {
				return err
			}
			l.count(f.kind, tally{Rebound: 1})
		}
	}
	return err
}

// upload sends a request with a body, and verifies the response.
func (l *load) upload(ctx context.Context, f *flow) error {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(l.answer.Load()))
	defer cancel()
	f.Asked = time.Now()
	res, err := f.request(ctx, http.MethodPost, f.whoami(), strings.NewReader(strings.Repeat("x", uploadSize)))
	if err != nil {
		return err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		return err
	}
	if res.StatusCode != http.StatusOK || !strings.Contains(string(body), f.nonce) {
		return fmt.Errorf("the response to %s is %s: %.100q", f.nonce, res.Status, body)
	}
	f.Replies++
	l.count(f.kind, tally{Requests: 1})
	l.landed(f, cmp.Or(res.Header.Get("X-Node"), res.Header.Get("X-Origin")))
	return nil
}

// download reads one slow response after another, until an error.
func (l *load) download(ctx context.Context, f *flow) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stalled := time.AfterFunc(time.Duration(l.answer.Load()), cancel)
	defer stalled.Stop()
	for {
		res, err := f.request(ctx, http.MethodGet, "/slow", nil)
		if err != nil {
			return err
		}
		lines, next := bufio.NewScanner(res.Body), 0
		for ; lines.Scan() && lines.Text() == strconv.Itoa(next); next++ {
			stalled.Reset(time.Duration(l.answer.Load()))
		}
		res.Body.Close()
		if next != slowLines || lines.Err() != nil {
			return errors.Join(fmt.Errorf("a download ended after %d lines", next), lines.Err())
		}
	}
}

func (f *flow) request(ctx context.Context, method, path string, body io.Reader) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, method, "https://lab.example"+path, body)
	if err != nil {
		return nil, err
	}
	return f.quic.RoundTrip(r)
}

// runRebinds changes the ports of all HTTP/3 clients at an interval.
func (l *load) runRebinds(ctx context.Context, every time.Duration) {
	for ; ctx.Err() == nil; rig.Sleep(ctx, every) {
		l.rebinds.Add(1)
	}
}
