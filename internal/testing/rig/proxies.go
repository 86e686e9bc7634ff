package rig

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// LBD returns bin/lbd with one worker of one thread, without fast path, access log and
// metrics. The argument adds listeners, routes, pools and other keys. It may use {port},
// {h2}, {origin} and {dir}.
func LBD(config string) Proxy { return LBDWith(1, config) }

// LBDWith is LBD with this number of workers.
func LBDWith(workers int, config string) Proxy {
	return LBDAt("bin/lbd", `
node: { data_dir: "{dir}/data", run_dir: "{dir}/run" }
workers: { processes: `+strconv.Itoa(workers)+`, threads: 1 }
fastpath: { mode: off }
log: { level: error, access: off }
admin: { http: "" }
`+config)
}

// Nginx returns nginx with one worker and an upstream "app" that keeps its connections to
// {origin}. The argument is placed in the http block.
func Nginx(connections, http string) Proxy {
	return NginxAt("nginx", `
daemon off; worker_processes 1; worker_rlimit_nofile 20000; pid nginx.pid; error_log /dev/null crit;
events { worker_connections `+connections+`; }
http {
  access_log off;
  client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;
  upstream app { server {origin}; keepalive 128; }
`+http+`
}
`)
}

// HAProxy returns HAProxy with one thread and a backend "app" that leads to {origin}. The
// arguments are lines of the global section, lines of the defaults, and further sections.
func HAProxy(global, defaults, sections string) Proxy {
	return HAProxyAt("haproxy", `
global
  nbthread 1
  `+global+`
defaults
  mode http
  timeout client 30s
  timeout server 30s
  timeout connect 2s
  timeout http-request 10s
  http-reuse always
  `+defaults+`
backend app
  server one {origin}
`+sections)
}

// Varnish returns Varnish in front of {origin}. The argument is the rest of its command line, for a shell.
func Varnish(arguments string) Proxy {
	return Script("varnish", "exec varnishd -F -n {dir}/work -a 127.0.0.1:{port} -b {origin} "+arguments+"\n")
}

// Script returns a proxy that has arguments instead of a configuration. A shell runs the script, which may have placeholders.
func Script(name, script string) Proxy {
	return Proxy{Name: name, Config: script, Command: func(_, file string) *exec.Cmd { return exec.Command("sh", file) }}
}

// NginxCommand is the Command of a Proxy with a whole configuration of nginx.
func NginxCommand(dir, config string) *exec.Cmd {
	return NginxAt("nginx", "").Command(dir, config)
}

// HAProxyCommand is the Command of a Proxy with a whole configuration of HAProxy.
func HAProxyCommand(dir, config string) *exec.Cmd {
	return HAProxyAt("haproxy", "").Command(dir, config)
}

// LBDAt returns a binary of lbd with a whole configuration.
func LBDAt(binary, config string) Proxy {
	return Proxy{Name: "lbd", Drain: syscall.SIGTERM, Config: config, binary: binary,
		Command: func(_, file string) *exec.Cmd { return exec.Command(binary, "run", "-c", file) }}
}

// NginxAt returns a binary of nginx with a whole configuration.
func NginxAt(binary, config string) Proxy {
	return Proxy{Name: "nginx", Drain: syscall.SIGQUIT, Reload: syscall.SIGHUP, Config: config,
		Command: func(dir, file string) *exec.Cmd {
			c := exec.Command(binary, "-p", dir, "-e", "stderr", "-c", file)
			c.Args[0] = c.Path // an upgrade of nginx executes this, without a search in PATH
			return c
		}}
}

// HAProxyAt returns a binary of HAProxy with a whole configuration. A reload needs the flag -W.
func HAProxyAt(binary, config string, flags ...string) Proxy {
	return Proxy{Name: "haproxy", Drain: syscall.SIGUSR1, Reload: syscall.SIGUSR2, Config: config,
		Command: func(_, file string) *exec.Cmd {
			return exec.Command(binary, slices.Concat(flags, []string{"-f", file})...)
		}}
}

// RecentNginx is NginxAt for the nginx of Debian unstable, with its module for TCP. See Debian.
func RecentNginx(config string) (Proxy, error) { return RecentNginxWith("stream", config) }

// RecentNginxWith is RecentNginx with another module, such as "http_brotli_filter".
func RecentNginxWith(module, config string) (Proxy, error) {
	binary, err := Debian("unstable", "libnginx-mod-"+strings.ReplaceAll(module, "_", "-"), "nginx") // nginx is a dependency
	file := filepath.Join(binary, "../usr/lib/nginx/modules", "ngx_"+module+"_module.so")
	return NginxAt(binary, "load_module "+file+";"+config), err
}

// RecentHAProxy is HAProxyAt for the HAProxy of Debian unstable. See Debian.
func RecentHAProxy(config string, flags ...string) (Proxy, error) {
	binary, err := Debian("sid", "haproxy", "haproxy")
	return HAProxyAt(binary, config, flags...), err
}
