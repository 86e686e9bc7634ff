package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"sync"
	"time"
)

// visitors holds open connections, which take turns.
type visitors chan *http.ClientConn

var sharedSessions = tls.NewLRUClientSessionCache(1)

// visit connects from a random address, and sends one request. Without curves, it has the key exchange of a browser.
func (l load) visit(addr string, curves ...tls.CurveID) (*http.ClientConn, error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 1, byte(rand.N(250)), byte(1+rand.N(250)))}, KeepAlive: -1}
	t := http.Transport{DialContext: dialer.DialContext, ForceAttemptHTTP2: l.http2, TLSClientConfig: &tls.Config{
		InsecureSkipVerify: true, ServerName: "shop.example", ClientSessionCache: tls.NewLRUClientSessionCache(1), CurvePreferences: curves,
	}, TLSHandshakeTimeout: time.Minute, ResponseHeaderTimeout: time.Minute}
	_, hasSession := sharedSessions.Get(t.TLSClientConfig.ServerName)
	if l.resumes {
		t.TLSClientConfig.ClientSessionCache = sharedSessions
	}
	c, err := t.NewClientConn(context.Background(), "https", addr)
	if err != nil {
		return nil, err
	}
	res, err := get(c, "/small")
	if err == nil && l.http2 != (res.ProtoMajor == 2) {
		err = errors.New("the proxy has selected " + res.Proto)
	}
	if err == nil && l.resumes && hasSession && curves == nil && !res.TLS.DidResume {
		err = errors.New("the session was not resumed")
	}
	if err != nil {
		c.Close()
	}
	return c, err
}

func get(c *http.ClientConn, path string) (*http.Response, error) {
	req, _ := http.NewRequest("GET", "https://shop.example"+path, nil)
	req.Header.Set("Accept-Encoding", "gzip") // the one coding that all proxies have
	res, err := c.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	if res.StatusCode != 200 {
		return nil, errors.New(res.Status)
	}
	if path == "/page" && res.Header.Get("Content-Encoding") == "" {
		return nil, errors.New("the page is not compressed")
	}
	_, err = io.Copy(io.Discard, res.Body)
	return res, err
}

// open returns n visitors, where n is a multiple of 4. Their handshakes are not measured, and use a cheaper key exchange.
func (l load) open(addr string, n int) (visitors, error) {
	var errs [4]error
	var dialers sync.WaitGroup
	all := make(visitors, n)
	for i := range errs {
		dialers.Go(func() {
			for range n / len(errs) {
				c, err := l.visit(addr, tls.CurveP256)
				if err != nil {
					errs[i] = err
					return
				}
				all <- c
			}
		})
	}
	dialers.Wait()
	return all, errors.Join(errs[:]...)
}

func (v visitors) get(path string) error {
	c := <-v
	defer func() { v <- c }()
	_, err := get(c, path)
	return err
}

func (v visitors) close() {
	for range len(v) {
		(<-v).Close()
	}
}

// startCrowd runs a load's other clients in a process that yields to the timed ones. stop fails if they have failed.
func startCrowd(addr, name string) (stop func() error, _ error) {
	crowd := exec.Command("chrt", "-i", "0", os.Args[0], "-crowd", addr, name)
	crowd.Stderr = os.Stderr
	ready, err := crowd.StdoutPipe()
	if err := errors.Join(err, crowd.Start()); err != nil {
		return nil, err
	}
	ready.Read(make([]byte, 1))
	return func() error {
		crowd.Process.Kill()
		if err := crowd.Wait(); crowd.ProcessState.Exited() {
			return fmt.Errorf("the other clients have ended: %v", err)
		}
		return nil
	}, nil
}

// runCrowd is that process. It prints a line when its idle connections are open, and ends at the first error.
func runCrowd(addr, name string) error {
	l := loads[slices.IndexFunc(loads, func(l load) bool { return l.name == name })]
	open, err := l.open(addr, max(8, l.idle))
	fmt.Println()
	for end := time.Now().Add(time.Hour); err == nil && time.Now().Before(end); {
		err = send(crowdRate, time.Second, func() error {
			if l.pages {
				return open.get("/page")
			}
			if !l.connects {
				return nil
			}
			c, err := l.visit(addr)
			if err == nil {
				c.Close()
			}
			return err
		}, new([]time.Duration))
	}
	return err
}
