// Command handover measures the costs of TLS connections that can move: the memory of idle ones beside nginx, the CPU time
// beside an earlier build, and the longest pause of a connection while an upgrade moves as many as a worker can open.
// The exit status is 1 if a target is missed. Start at run.
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

type options struct {
	lbd, against, nginx string
	idle, moving        int // connections
	rest                time.Duration
	short               bool
}

func main() {
	log.SetFlags(0)
	var o options
	flag.StringVar(&o.lbd, "lbd", "bin/lbd", "the lbd binary")
	flag.StringVar(&o.against, "against", "", "directory with an earlier lbd; the CPU times need it")
	flag.StringVar(&o.nginx, "nginx", "", "the nginx binary (default: that of Debian unstable)")
	flag.IntVar(&o.idle, "idle", 5000, "connections whose memory is measured")
	flag.DurationVar(&o.rest, "rest", 20*time.Second, "time for which they are idle before")
	flag.IntVar(&o.moving, "moving", 100_000, "connections that move, at most 90% of the limit of open files")
	flag.BoolVar(&o.short, "short", false, "1 000 connections and short rounds: shows failures, but no exact ratios")
	only := flag.String("only", "", "memory, cpu or pause (default: all)")
	holder := flag.String("holder", "", "internal: hold -moving connections to this address")
	flag.Parse()
	if *holder != "" {
		runHolder(*holder, o.moving)
		return
	}
	if o.short {
		o.idle, o.moving = min(o.idle, 1000), min(o.moving, 1000)
	}
	if o.against != "" {
		o.against = filepath.Join(o.against, "lbd")
	}
	rig.EndOnInterrupt()
	if err := run(o, *only); err != nil {
		log.Fatalf("bench: %v", err)
	}
}

func run(o options, only string) (err error) {
	parts := map[string]func(options) error{"memory": measureMemory, "cpu": measureCPU, "pause": measurePause}
	if only != "" && parts[only] == nil {
		return fmt.Errorf("-only is %q; use memory, cpu or pause", only)
	}
	for _, name := range []string{"memory", "cpu", "pause"} {
		if only == "" || only == name {
			err = errors.Join(err, parts[name](o))
		}
	}
	if err == nil {
		fmt.Println("all measured targets are met")
	}
	return err
}

// measureCPU runs two rows of bench/l7.
func measureCPU(o options) error {
	if o.against == "" {
		fmt.Println("CPU time is not measured without -against")
		return nil
	}
	c := exec.Command("go", "run", "./bench/l7", "-lbd", o.lbd, "-against", o.against, "-only", "older build, TLS", "-rounds", "9")
	if o.short {
		c.Args = append(c.Args, "-quick")
	}
	c.Stdout, c.Stderr = os.Stdout, os.Stderr
	if err := c.Run(); err != nil {
		return fmt.Errorf("CPU time: %w", err)
	}
	return nil
}

// startLBD runs one worker. The path /probe needs no origin.
func startLBD(binary, origin string) (*rig.Running, error) {
	lbd := rig.LBD(`
limits: { connections: 1000000, per_client: off }
listeners:
  web:
    bind: "127.0.0.1:{port}"
    protocol: https
    keepalive_timeout: 1h
    tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }] }
routes: [ { match: { path: /probe }, respond: { status: 200, body: ok } }, { pool: app } ]
pools: { app: { backends: ["{origin}"] } }
`)
	lbd = rig.LBDAt(binary, lbd.Config)
	r, err := lbd.Start(origin)
	if err != nil {
		return nil, err
	}
	if err := r.Node().AwaitReady(1); err != nil {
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
	nginx.Command = func(dir, config string) *exec.Cmd {
		return exec.Command(binary, "-p", dir, "-e", "stderr", "-c", config)
	}
	return nginx.Start(origin)
}
