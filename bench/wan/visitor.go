package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	site     = "shop.example"
	patience = 150 * time.Second
	endless  = 2_000_000_000
	// The receive windows of Chromium.
	streamWindow, connWindow = 6 << 20, 15 << 20
)

// A visitor is the client of one measurement. The end of the process ends its requests.
type visitor struct {
	at        place
	isH3      bool
	port, dir string
	origin    *origin
	proxy     *rig.Running
	ca        *certtest.Authority
	pair      certtest.Pair
}

type client struct{ http.Client }

// connect returns a client with an open connection.
func (v *visitor) connect() (*client, error) {
	c, secure, to := &client{http.Client{Timeout: patience}}, &tls.Config{RootCAs: v.ca.Pool()}, netip.MustParseAddrPort(nearIP+":"+v.port)
	c.Transport = &http.Transport{TLSClientConfig: secure, ForceAttemptHTTP2: true,
		HTTP2:       &http.HTTP2Config{MaxReceiveBufferPerStream: streamWindow, MaxReceiveBufferPerConnection: connWindow},
		DialContext: func(context.Context, string, string) (net.Conn, error) { return v.dial(to.String()) }}
	if v.isH3 {
		var socket *net.UDPConn
		if err := v.at(func() (err error) { socket, err = net.ListenUDP("udp4", nil); return err }); err != nil {
			return nil, err
		}
		c.Transport = &http3.Transport{TLSClientConfig: secure,
			QUICConfig: &quic.Config{InitialStreamReceiveWindow: streamWindow, InitialConnectionReceiveWindow: connWindow},
			Dial: func(ctx context.Context, _ string, t *tls.Config, q *quic.Config) (*quic.Conn, error) {
				return quic.Dial(ctx, socket, net.UDPAddrFromAddrPort(to), t, q)
			}}
	}
	return c, c.get(1, "u=0", io.Discard)
}

func (v *visitor) dial(addr string) (c net.Conn, err error) {
	err = v.at(func() error { c, err = net.Dial("tcp", addr); return err })
	return c, err
}

func (c *client) get(size int, priority string, to io.Writer) error {
	r, _ := http.NewRequest("GET", fmt.Sprintf("https://%s/bytes/%d", site, size), nil)
	r.Header.Set("Priority", priority)
	res, err := c.Do(r)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != 200 || res.ProtoMajor < 2 {
		return fmt.Errorf("%s %s", res.Proto, res.Status)
	}
	_, err = io.Copy(to, res.Body)
	return err
}

func (c *client) post(path string) {
	r, _ := http.NewRequest("POST", "https://"+site+path, new(counter))
	r.ContentLength = endless
	c.Do(r)
}

// rate returns the Mbit/s of the next 5 s.
func rate(c *counter) float64 {
	began := time.Now()
	time.Sleep(5 * time.Second)
	return float64(c.Load()) * 8e-6 / time.Since(began).Seconds()
}

func download(v *visitor) (float64, error) {
	c, err := v.connect()
	if err != nil {
		return 0, err
	}
	var got counter
	go c.get(endless, "u=3", &got)
	return rate(&got), nil
}

func upload(v *visitor) (float64, error) {
	c, err := v.connect()
	if err != nil {
		return 0, err
	}
	go c.post("/sink")
	return rate(&v.origin.uploaded), nil
}

// urgent returns the median of three requests.
func urgent(v *visitor) (float64, error) {
	c, err := v.connect()
	if err != nil {
		return 0, err
	}
	for range 16 {
		go c.get(endless, "u=5, i", io.Discard)
	}
	time.Sleep(time.Second)
	var times []float64
	for range 3 {
		began := time.Now()
		err = errors.Join(err, c.get(100_000, "u=0", io.Discard))
		times = append(times, float64(time.Since(began).Milliseconds()))
	}
	return rig.Median(times), err
}

func manyDownloads(v *visitor) (float64, error) {
	c, err := v.connect()
	if err != nil {
		return 0, err
	}
	var all sync.WaitGroup
	var failed atomic.Int32
	for range 40 {
		all.Go(func() {
			if c.get(100_000, "u=5, i", io.Discard) != nil {
				failed.Add(1)
			}
		})
	}
	all.Wait()
	return float64(failed.Load()), nil
}

// shareBesideCubic returns the part of a download in the bytes of 20 s, beside another one from a server with CUBIC.
func shareBesideCubic(v *visitor) (float64, error) {
	c, err := v.connect()
	if err != nil {
		return 0, err
	}
	cubic := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		raw.Control(func(fd uintptr) { err = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, "cubic") })
		return err
	}}
	ln, err := cubic.Listen(context.Background(), "tcp", nearIP+":0")
	if err != nil {
		return 0, err
	}
	go rig.Accept(ln, func(c net.Conn) { io.Copy(c, new(counter)) })
	rival, err := v.dial(ln.Addr().String())
	if err != nil {
		return 0, err
	}
	var own, other counter
	go io.Copy(&other, rival)
	go c.get(endless, "u=3", &own)
	time.Sleep(20 * time.Second)
	return math.Round(100 * float64(own.Load()) / float64(own.Load()+other.Load())), nil
}

// stalledUploads returns the most memory of the worker, in MiB. The first upload of each connection has the link for itself,
// so that its window grows before the backend stops. A client of another network must be served all the time.
func stalledUploads(v *visitor) (float64, error) {
	// The link would need minutes to fill the kernel's buffers towards the backend.
	if err := os.WriteFile("/proc/sys/net/ipv4/tcp_wmem", []byte("4096 16384 131072"), 0); err != nil {
		return 0, err
	}
	local := *v
	local.at = here
	other, err := local.connect()
	clients := make([]*client, 10)
	for i := 0; i < len(clients) && err == nil; i++ {
		clients[i], err = v.connect()
		if err == nil {
			go clients[i].post("/stall/10000000")
			time.Sleep(1500 * time.Millisecond)
		}
	}
	for i := 0; i < 990 && err == nil; i++ {
		go clients[i%len(clients)].post("/stall/0")
	}
	var most int64
	for i := 0; i < 30 && err == nil; i++ {
		time.Sleep(time.Second)
		most, err = max(most, rig.Resident(rig.Children(v.proxy.Pid))), other.get(100_000, "u=3", io.Discard)
	}
	return float64(most >> 20), err
}

// page returns a visit with a browser. Its result is the time from the connection to an event that the page reports.
func page(browser func(v *visitor, start string) (*exec.Cmd, error), event string) func(*visitor) (float64, error) {
	return func(v *visitor) (float64, error) {
		start := v.dir + "/start.html" // lets the browser complete its own start
		text := fmt.Appendf(nil, `<meta http-equiv=refresh content="3; url=https://%s:%s/page">`, site, v.port)
		c, err := browser(v, "file://"+start)
		if err = errors.Join(err, os.WriteFile(start, text, 0o644)); err != nil {
			return 0, err
		}
		c.Env = []string{"HOME=" + v.dir, "TMPDIR=" + v.dir, "PATH=" + os.Getenv("PATH")}
		var running *rig.Daemon
		if err := v.at(func() error { running, err = rig.StartDaemon(c, v.dir+"/browser.log"); return err }); err != nil {
			return 0, err
		}
		defer running.Kill()
		for {
			select {
			case r := <-v.origin.reports:
				if protocol := r.Get("protocol"); (protocol == "h3") != v.isH3 || protocol == "http/1.1" {
					return 0, fmt.Errorf("the browser used %s", protocol)
				} else if r.Has(event) {
					ms, err := strconv.ParseFloat(r.Get(event), 64)
					return math.Round(ms), err
				}
			case <-time.After(time.Minute):
				return 0, fmt.Errorf("the page does not load:\n%s", rig.LogTail(v.dir+"/browser.log"))
			}
		}
	}
}

func chromium(v *visitor, start string) (*exec.Cmd, error) {
	quic, key := "--disable-quic", sha256.Sum256(v.pair.TLS().Leaf.RawSubjectPublicKeyInfo)
	if v.isH3 {
		quic = "--origin-to-force-quic-on=" + site + ":" + v.port
	}
	return exec.Command("chromium", "--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking",
		"--disable-extensions",
		"--user-data-dir="+v.dir, quic, "--host-resolver-rules=MAP "+site+" "+nearIP+", MAP * ~NOTFOUND",
		"--ignore-certificate-errors-spki-list="+base64.StdEncoding.EncodeToString(key[:]), start), nil
}

func firefox(v *visitor, start string) (*exec.Cmd, error) {
	trust := exec.Command("certutil", "-A", "-n", "ca", "-t", "C,,", "-a", "-d", "sql:"+v.dir)
	trust.Stdin = bytes.NewReader(v.ca.PEM())
	settings := `user_pref("network.dns.forceResolve", "` + nearIP + `"); user_pref("network.http.http3.enable", false);`
	err := errors.Join(trust.Run(), os.WriteFile(v.dir+"/user.js", []byte(settings), 0o644))
	return exec.Command("firefox-esr", "--headless", "--profile", v.dir, start), err
}
