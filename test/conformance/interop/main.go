// Command interop runs the server cases of the QUIC interop runner against bin/lbd, with the clients
// of quic-go and ngtcp2. A relay takes the place of the runner's network simulator, and all cases
// use HTTP/3. Each case checks the downloaded bytes, and that its subject has really happened.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/quictest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	host     = "interop.example"
	patience = 2 * time.Minute // time limit for one case
)

// client downloads over one connection. It fails unless its log shows the options of the visit.
type client func(*trial, visit) error

var clients = map[string]func() (client, error){"quic-go": newQUICGo, "ngtcp2": newNgtcp2}

func main() {
	only := flag.String("only", "", "a regular expression for CLIENT/CASE")
	flag.Parse()
	rig.EndOnInterrupt()
	selected, err := regexp.Compile(*only)
	if err != nil {
		fmt.Fprintln(os.Stderr, "-only:", err)
		os.Exit(2)
	}
	passed, all := 0, 0
	for _, c := range cases {
		for _, name := range []string{"quic-go", "ngtcp2"} {
			if !selected.MatchString(name + "/" + c.name) {
				continue
			}
			all++
			began, result := time.Now(), "passed"
			if err := c.try(name); err != nil {
				result = "FAILED: " + err.Error()
			} else {
				passed++
			}
			fmt.Printf("%-8s %-20s %5.1f s  %s\n", name, c.name, time.Since(began).Seconds(), result)
		}
	}
	fmt.Printf("%d of %d cases passed\n", passed, all)
	if passed < all || all == 0 {
		os.Exit(1)
	}
}

// trial is one case with one client.
type trial struct {
	ctx    context.Context
	dir    string
	client client
	relay  *quictest.Relay
	wire   wire
	early  atomic.Int64 // requests with Early-Data
}

// try runs the case against a new lbd with two workers.
func (c testCase) try(clientName string) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	t := &trial{ctx: ctx}
	t.client, err = clients[clientName]()
	if err != nil {
		return err
	}
	t.dir, err = os.MkdirTemp("", "interop-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(t.dir)
	pair := certtest.SelfSigned(time.Hour, host)
	pair.Cert = []byte(strings.Repeat(string(pair.Cert), max(1, c.chain)))
	p, err := rig.HTTP3("lbd", 2, filepath.Join(t.dir, "site"))
	if err = errors.Join(err, pair.Write(t.dir, "site")); err != nil {
		return err
	}
	p.Config = strings.Replace(p.Config, "http3: true", "http3: true, quic: {"+c.quic+"}", 1)
	origin := httptest.NewServer(t)
	defer origin.Close()
	lbd, err := p.Start(origin.Listener.Addr().String())
	if err != nil {
		return err
	}
	defer lbd.Stop()
	if err := rig.Until(ctx, patience, func() error { return servesQUIC(lbd.Addr) }); err != nil {
		return err
	}
	t.relay, err = quictest.NewRelay(lbd.Addr, c.rules(t)...)
	if err != nil {
		return err
	}
	err = c.connect(t)
	t.relay.Close()
	if err == nil && c.check != nil && !c.check(t) {
		err = fmt.Errorf("unexpected traffic: %+v, %d early requests", t.wire, t.early.Load())
	}
	return err
}

func (c testCase) connect(t *trial) error {
	for i := range max(1, c.connections) {
		v := c.visit
		v.resumes = v.keepsSession && i > 0
		if err := t.client(t, v); err != nil {
			return fmt.Errorf("connection %d: %w", i+1, err)
		}
	}
	return nil
}

// ServeHTTP is the backend.
func (t *trial) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Early-Data") == "1" {
		t.early.Add(1)
	}
	w.Write(content(r.URL.Path[1:]))
}

// content returns the random bytes of a file, whose name begins with its size.
func content(name string) []byte {
	var size int
	var seed [32]byte
	fmt.Sscanf(name, "%d-", &size)
	copy(seed[:], name)
	b := make([]byte, size)
	rand.NewChaCha8(seed).Read(b)
	return b
}
