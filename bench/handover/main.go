// Command handover measures what it costs that connections can stay open and move to another worker: the memory of idle TLS
// connections beside nginx, that of 100 000 plain ones, the CPU time beside an earlier build, and the longest pause of a
// connection while an upgrade moves as many as a worker can open. With -strict, a missed target is an error. Start at run.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

type options struct {
	*driver.Builds
	nginx               string
	idle, plain, moving int // connections
	rest                time.Duration
	short               bool
}

func main() {
	o := options{Builds: driver.BuildFlags()}
	flag.StringVar(&o.nginx, "nginx", "", "the nginx binary (default: that of Debian unstable)")
	flag.IntVar(&o.idle, "idle", 5000, "connections whose memory is measured")
	flag.DurationVar(&o.rest, "rest", 20*time.Second, "time for which they are idle before")
	flag.IntVar(&o.moving, "moving", 100_000, "connections that move, at most 90% of the limit of open files")
	flag.BoolVar(&o.short, "short", false, "few connections and short rounds: shows failures, but no exact ratios")
	flag.IntVar(&o.plain, "plain", 100_000, "idle connections without TLS")
	only := flag.String("only", "", "memory, plain, cpu or pause (default: all)")
	driver.Main(func() error { return run(o, *only) })
}

func run(o options, only string) (err error) {
	if flag.Arg(0) == "hold" {
		return runHolder(flag.Arg(1), flag.Arg(2), flag.Arg(3))
	}
	if o.short {
		o.idle, o.moving, o.plain = min(o.idle, 1000), min(o.moving, 1000), min(o.plain, 10_000)
	}
	parts := map[string]func(options) error{"memory": measureMemory, "plain": measurePlain, "cpu": measureCPU, "pause": measurePause}
	if only != "" && parts[only] == nil {
		return fmt.Errorf("-only is %q; use memory, plain, cpu or pause", only)
	}
	for _, name := range []string{"memory", "plain", "cpu", "pause"} {
		if only == "" || only == name {
			err = errors.Join(err, parts[name](o))
		}
	}
	return err
}

// measureCPU runs two rows of bench/l7.
func measureCPU(o options) error {
	if o.Against == "" {
		fmt.Println("CPU time is not measured without -against")
		return nil
	}
	c := exec.Command("go", "run", "./bench/l7", "-lbd", o.LBD, "-against", o.Against, "-only", "older build, TLS", "-rounds", "9")
	c.Args = append(c.Args, fmt.Sprintf("-strict=%t", *driver.Strict))
	if o.short {
		c.Args = append(c.Args, "-quick")
	}
	c.Stdout, c.Stderr = os.Stdout, os.Stderr
	if err := c.Run(); err != nil {
		return fmt.Errorf("CPU time: %w", err)
	}
	return nil
}

// https has the keys of a listener with TLS.
const https = `protocol: https, tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }] }`

// startLBD runs lbd with further keys of its listener. The path /probe needs no origin.
func startLBD(binary, origin string, workers int, listener string) (*rig.Running, error) {
	lbd := rig.LBDWith(workers, `
limits: { connections: 1000000, per_client: off }
listeners: { web: { bind: "127.0.0.1:{port}", keepalive_timeout: 1h, `+listener+` } }
routes: [ { match: { path: /probe }, respond: { status: 200, body: ok } }, { pool: app } ]
pools: { app: { backends: ["{origin}"] } }
`)
	lbd = rig.LBDAt(binary, lbd.Config)
	r, err := lbd.Start(origin)
	if err != nil {
		return nil, err
	}
	if err := r.Node().AwaitReady(workers); err != nil {
		r.Stop()
		return nil, err
	}
	return r, nil
}

func startNginx(binary, origin string) (*rig.Running, error) {
	version, err := exec.Command(binary, "-v").CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", binary, err)
	}
	http2 := "ssl; http2 on"
	if _, number, _ := strings.Cut(string(version), "nginx/"); number < "1.25" {
		http2 = "ssl http2"
	}
	nginx := rig.Nginx("19000", `server {
  listen 127.0.0.1:{port} `+http2+`; keepalive_timeout 1h;
  ssl_protocols TLSv1.3; ssl_certificate {dir}/cert.pem; ssl_certificate_key {dir}/cert.key;
  location / { proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection ""; }
}`)
	nginx = rig.NginxAt(binary, nginx.Config)
	return nginx.Start(origin)
}
