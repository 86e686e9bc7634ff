package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// Columns that are not proxies of package rig.
const (
	older  = "older"         // the lbd of -against
	wide   = "nginx+1m"      // nginx with 1 MiB in flight per stream; its default of 64 KiB is cheaper, but limits the rate
	bare   = "quic-go"       // see serveBare
	traced = "quic-go+trace" // the same, with a trace that discards its events
)

// production has edits of the configurations, as pairs of old and new text: an access log, and the
// X-Forwarded fields that lbd and Caddy send by default.
var production = map[string][]string{
	"lbd": {"access: off", `access: "{dir}/access.log"`},
	"nginx": {
		"access_log off;", "access_log {dir}/access.log combined buffer=64k;",
		"keepalive 128;", "keepalive 256; keepalive_requests 100000000;",
		"proxy_buffers 8 64k;", `proxy_buffers 8 64k; proxy_buffer_size 64k; client_body_buffer_size 256k;
      proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header X-Forwarded-Proto $scheme;`,
	},
	"haproxy": {"default_backend app", `default_backend app
  log fd@3 format raw local0
  option httplog
  option forwardfor
  http-request set-header X-Forwarded-Proto https`},
	"caddy": {"bind 127.0.0.1", "bind 127.0.0.1\n\tlog {\n\t\toutput file {dir}/access.log\n\t}"},
}

// start runs the program of a column on the first core, and waits for its first response.
func start(name, origin string) (*rig.Running, error) {
	p, err := program(name)
	if err != nil {
		return nil, err
	}
	command := p.Command
	p.Command = func(dir, config string) *exec.Cmd {
		c := command(dir, config)
		switch name {
		case "lbd":
			c.Args[0] = builds.LBD
		case older:
			c.Args[0] = builds.Against
		case "haproxy": // it opens no log file, and -q discards its standard output
			c.Args = append([]string{"sh", "-c", `exec "$@" 3>"$0/access.log"`, dir}, c.Args...)
		}
		return rig.Pin(0, c)
	}
	running, err := p.Start(origin)
	if err != nil {
		return nil, err
	}
	if err := visit(running.Addr); err != nil {
		running.Stop()
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return running, nil
}

func program(name string) (rig.Proxy, error) {
	switch name {
	case bare, traced:
		self, err := os.Executable()
		return rig.Proxy{Name: name, Config: "127.0.0.1:{port}", Command: func(_, config string) *exec.Cmd {
			return exec.Command(self, "serve", name, config)
		}}, err
	case wide:
		return edited("nginx", "quic_gso on;", "quic_gso on; http3_stream_buffer_size 1m;")
	case older:
		return edited("lbd")
	}
	return edited(name)
}

// edited returns a proxy of package rig, with the edits of production and further ones.
func edited(name string, further ...string) (rig.Proxy, error) {
	p, err := rig.HTTP3(name, 1, "{dir}/cert")
	if err != nil {
		return p, err
	}
	for edits := slices.Concat(production[name], further); len(edits) > 0; edits = edits[2:] {
		if !strings.Contains(p.Config, edits[0]) {
			return p, fmt.Errorf("the configuration of %s in package rig lacks %q", name, edits[0])
		}
		p.Config = strings.Replace(p.Config, edits[0], edits[1], 1)
	}
	return p, nil
}
