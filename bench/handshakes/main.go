// Command handshakes measures how many new clients one worker serves when more come than it can sign for. Each client has its own
// address, makes a full handshake and one request, and leaves after 10 s. The worker runs on core 0; run this on another one.
//
// The key is a large RSA key, because only then can one core of clients overload one core of lbd eight times.
package main

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

var (
	builds, only = driver.BuildFlags(), driver.OnlyFlag()

	bits   = flag.Int("bits", 4096, "the size of the RSA key")
	length = flag.Duration("length", 10*time.Second, "how long each crowd lasts")
)

const patience = 10 * time.Second

func main() { driver.Main(run) }

func run() error {
	dir, err := os.MkdirTemp("", "handshakes-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	key := exec.Command("openssl", "req", "-x509", "-newkey", fmt.Sprint("rsa:", *bits), "-nodes", "-subj", "/CN=shop.example",
		"-keyout", dir+"/site.key", "-out", dir+"/site.pem")
	if out, err := key.CombinedOutput(); err != nil {
		return fmt.Errorf("openssl: %w: %s", err, out)
	}
	origin, err := rig.HTTPOrigin(&http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})})
	if err != nil {
		return err
	}
	defer origin.Close()
	template, err := rig.HTTP3("lbd", 1, dir+"/site")
	if err != nil {
		return err
	}
	var addrs []string
	for _, binary := range []string{builds.LBD, builds.Against} {
		if binary == "" {
			continue
		}
		node, err := rig.LBDAt(binary, template.Config).Pinned(0).Start(origin.Addr)
		if err != nil {
			return err
		}
		defer node.Kill()
		if err := node.Node().AwaitReady(1); err != nil {
			return err
		}
		addrs = append(addrs, node.Addr)
	}
	table := driver.NewTable("served per second; wasted signatures", "peak", "came", "lbd", "older lbd")
	for _, protocol := range []string{"TCP", "QUIC"} {
		for _, factor := range []float64{2, 4, 8} {
			name := fmt.Sprintf("%s, %.0f times", protocol, factor)
			if !only(name) {
				continue
			}
			peak, err := peakRate(protocol, addrs[0]) // for each row, because the machine's speed changes
			if err != nil {
				return err
			}
			own, older := overload(protocol, addrs[0], factor*peak), ""
			if len(addrs) > 1 {
				older = overload(protocol, addrs[1], factor*peak).String()
			}
			held := own.came >= 0.9*factor*peak && own.served >= 0.75*peak && own.wasted < 0.02
			table.Row(held, name, driver.Cell("%.0f", peak), driver.Cell("%.0f", own.came), own.String(), older)
		}
	}
	return driver.Verdict(table)
}

// peakRate returns the clients per second when eight of them keep the worker busy.
func peakRate(protocol, addr string) (float64, error) {
	const length = 3 * time.Second
	n, err := rig.RepeatFor(8, length, func(int) error {
		_, err := visit(protocol, addr)
		return err
	})
	return float64(n) / length.Seconds(), err
}

type result struct {
	came, served float64 // per second
	wasted       float64 // the share of the clients with a signature that got no response
}

func (r result) String() string { return fmt.Sprintf("%.0f; %.1f %%", r.served, 100*r.wasted) }

func overload(protocol, addr string, perSecond float64) result {
	var all sync.WaitGroup
	var signed, wasted, served atomic.Int64
	came, began := 0, time.Now()
	for ; time.Since(began) < *length; came++ {
		time.Sleep(time.Duration(float64(came)/perSecond*float64(time.Second)) - time.Since(began))
		all.Go(func() {
			isSigned, err := visit(protocol, addr)
			if !isSigned {
				return
			}
			signed.Add(1)
			if err != nil {
				wasted.Add(1)
			} else if time.Since(began) < *length {
				served.Add(1)
			}
		})
	}
	all.Wait()
	return result{float64(came) / length.Seconds(), float64(served.Load()) / length.Seconds(),
		float64(wasted.Load()) / float64(signed.Load())}
}

var visitors atomic.Uint32

// visit makes a connection and a request. isSigned reports whether the server has sent its certificate.
func visit(protocol, addr string) (isSigned bool, err error) {
	n := visitors.Add(1)
	from := net.IPv4(127, 1, byte(n>>8), byte(n))
	var signed atomic.Bool
	secure := &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519},
		VerifyConnection: func(tls.ConnectionState) error {
			signed.Store(true)
			return nil
		}}
	client := http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: secure, DisableKeepAlives: true,
		TLSHandshakeTimeout: patience, DialContext: (&net.Dialer{LocalAddr: &net.TCPAddr{IP: from}}).DialContext}}
	if protocol == "QUIC" {
		socket, err := net.ListenUDP("udp", &net.UDPAddr{IP: from})
		if err != nil {
			return false, err
		}
		defer socket.Close()
		t := &http3.Transport{TLSClientConfig: secure, Dial: func(
			ctx context.Context, _ string, c *tls.Config, q *quic.Config,
		) (*quic.Conn, error) {
			return quic.Dial(ctx, socket, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(addr)), c, q)
		}}
		defer t.Close()
		client.Transport = t
	}
	res, err := client.Get("https://" + addr)
	if err != nil {
		return signed.Load(), err
	}
	res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return true, errors.New(res.Status)
	}
	return true, nil
}
