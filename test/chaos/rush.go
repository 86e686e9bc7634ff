package main

import (
	"fmt"
	"net/http"
	"os"
	"time"
)

// A rush is a sequence of upgrades without a pause, at half of the proxy's capacity, with
// keep-alive clients, clients that make new connections, and HTTP/2.
const (
	rushUpgrades = 100
	rushTime     = 60 * time.Second
	rushClients  = 32 // clients per kind
	rushConns    = 4  // connections of all HTTP/2 clients
	measureTime  = 5 * time.Second
)

// runRush measures the capacity, and then upgrades at half of that rate.
func runRush(s *site) (bool, error) {
	rate, err := busiest(s)
	if err != nil {
		return false, err
	}
	fmt.Printf("%.0f requests per second at most, with clients and backends on this machine\n", rate)
	l := newLoad()
	l.rush(s.ports(), rate/2)
	defer l.end()
	if err := l.await(); err != nil {
		return false, err
	}
	began, before := time.Now(), l.sum()
	done := 0
	for ; done < rushUpgrades && time.Since(began) < 2*rushTime && err == nil; done++ {
		err = s.node.BeginUpgrade(s.node.Binary)
		// At a steady pace, unless the machine is late.
		time.Sleep(time.Until(began.Add(time.Duration(done+1) * rushTime / rushUpgrades)))
	}
	took, sent := time.Since(began), l.sum().sent-before.sent
	l.end()
	ok := l.report(os.Stdout, took)
	fmt.Printf("%d upgrades in %v at %.0f requests per second\n", done, took.Round(time.Second/10), float64(sent)/took.Seconds())
	if err != nil {
		err = fmt.Errorf("upgrade %d: %w\n%s", done, err, s.tail())
	}
	return ok, err
}

// busiest returns the responses per second when clients send without a pause.
func busiest(s *site) (float64, error) {
	l := newLoad()
	l.rush(s.ports(), 1e9)
	defer l.end()
	if err := l.await(); err != nil {
		return 0, err
	}
	before := l.sum()
	time.Sleep(measureTime)
	return float64(l.sum().sent-before.sent) / measureTime.Seconds(), nil
}

func (l *load) rush(at ports, rate float64) {
	pace := time.Duration(3 * rushClients / rate * float64(time.Second))
	web, tls := address(at.web), address(at.tls)
	l.clients(tallyOf("keep-alive", true), rushClients, pace, dialer{web, nil}, func(k *talk) error { return k.send(usual(0)) })
	l.clients(tallyOf("close", false), rushClients, pace, dialer{web, nil}, (*talk).once)
	l.http2(tallyOf("http2", true), rushConns, rushClients/rushConns, pace, dialer{tls, secured("h2", nil)},
		func(c *http.ClientConn, _ int) error { return askH2(c, 0) })
}

// once sends a request with "Connection: close".
func (k *talk) once() error {
	k.last = true
	if err := k.send(usual(0)); err != errLast {
		return err
	}
	return errDone
}
