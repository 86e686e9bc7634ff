package filter

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

// spellings are paths and hosts that some server reads as /internal or admin.example.
var spellings = struct{ paths, hosts []string }{
	paths: []string{
		"/internal", "/internal/x", "/%69nternal", "/%69%6e%74ernal/x", "//internal", "///internal/x", "/./internal", "/%2e/internal/x",
		"/x/../internal", "/x/%2e%2E/internal/x", "/x/..%2Finternal", "/x/..%2finternal%2Fx", "/%2Finternal",
		"/x/%2e%2e%2finternal", "/x//../../internal",
		"/internal%2Fx", "/internal;a=b", "/internal;/x", "/x/..;/internal", "/x%5C..%5Cinternal",
		"//name/internal", "/x%2F../a%2Fb/../internal",
		"/api/../internal", "/api/..%2Finternal", "/api/%2e%2e/internal/x", "/internal/../internal/x",
		"/internal/", "/internal/.", "/internal/x/..",
	},
	hosts: []string{
		"admin.example", "ADMIN.example", "admin.example.", "admin.example:80", "Admin.Example.:8080", "admin.example:", "admin.example:x",
		"admin.example:80x", "admin.example:80:80", "admin.example:-1", "admin.example:99999", "x@admin.example",
		"admin%2eexample", "admin.example..",
	},
}

const guardedRoutes = `
trusted: ["127.0.0.0/8"]
listeners: { web: { bind: "127.0.0.1:1", normalize: %v } }
routes:
  - { match: { path: /api/ }, pool: app }
  - { redirect: { scheme: https } }
  - { match: { path: /internal }, filters: [ access: { deny: ["0.0.0.0/0", "::/0"] } ], pool: app }
  - { match: { host: [admin.example] }, filters: [ access: { deny: ["0.0.0.0/0", "::/0"] } ], pool: app }
  - { pool: app }
pools: { app: { backends: [%q] } }
`

// A client cannot avoid the access filter of a route by another protocol or by another
// spelling of the path or host. The backends are real servers.
func TestRealServersServeNoProtectedResource(t *testing.T) {
	for name, start := range map[string]func(testing.TB) string{
		"nginx": startNginx, "ServeMux": startServeMux, "FileServer": startFileServer,
	} {
		t.Run(name, func(t *testing.T) {
			backend := start(t)
			directly := 0
			for _, normalize := range []bool{false, true} {
				p := proxytest.Start(t, All, fmt.Sprintf(guardedRoutes, normalize, backend))
				for protocol, client := range protocolClients(t) {
					request := func(host, path string) {
						if body, status := fetchExactPath(t, client, p.Addr, host, path); strings.Contains(body, "secret") {
							t.Errorf("%s, normalize %v: %s%s got %d %q", protocol, normalize, host, path, status, body)
						}
						if body, _ := fetchExactPath(t, client, backend, host, path); strings.Contains(body, "secret") {
							directly++
						}
					}
					for _, path := range spellings.paths {
						request("public.example", path)
					}
					for _, host := range spellings.hosts {
						request(host, "/")
					}
					for _, path := range []string{"/", "/api/x", "/a%2Fb", "/x//y"} {
						if _, status := fetchExactPath(t, client, p.Addr, "public.example", path); status == 400 || status == 403 {
							t.Errorf("%s, normalize %v: %s got %d", protocol, normalize, path, status)
						}
					}
				}
			}
			if directly < 20 {
				t.Errorf("%s without a proxy served only %d secrets, so this test proves nothing", name, directly)
			}
		})
	}
}

// A rewrite filter maps a site to a folder of its backend. No path may reach another
// folder.
func TestNoPathLeavesTheFolderThatRewriteSets(t *testing.T) {
	backend := startFileServer(t)
	for _, rewrite := range []string{`prefix: /, to: /site`, `regex: "^/(.*)$", to: "/site/$1"`} {
		p := proxytest.Start(t, All, fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [ { filters: [ rewrite: { %s } ], pool: app } ]
pools: { app: { backends: [%q] } }
`, rewrite, backend))
		for protocol, client := range protocolClients(t) {
			for _, path := range []string{"/../internal/x", "/..%2Finternal/x", "/%2e%2e%2finternal%2fx",
				"/x/..%2F..%2Finternal/x", "/x/../..%2finternal/x"} {
				if body, status := fetchExactPath(t, client, p.Addr, "a.example", path); strings.Contains(body, "secret") {
					t.Errorf("%s, %s: %s got %d %q", rewrite, protocol, path, status, body)
				}
			}
			if body, status := fetchExactPath(t, client, p.Addr, "a.example", "/a%2Fb"); body != "public" {
				t.Errorf("%s, %s: a file of the site got %d %q", rewrite, protocol, status, body)
			}
		}
	}
}

// fetchExactPath sends a GET with exactly this path and returns the response.
func fetchExactPath(t *testing.T, client *http.Client, address, host, path string) (body string, status int) {
	t.Helper()
	plain, err := url.PathUnescape(path)
	if err != nil {
		t.Fatal(err)
	}
	r := &http.Request{Method: "GET", URL: &url.URL{Scheme: "http", Host: address, Path: plain, RawPath: path}, Host: host,
		Header: http.Header{"X-Forwarded-Proto": {"https"}}}
	res, err := client.Do(r)
	if err != nil {
		return "", 0 // some servers close the connection instead of sending an error
	}
	defer res.Body.Close()
	b, _ := io.ReadAll(res.Body)
	return string(b), res.StatusCode
}

// protocolClients returns clients for HTTP/1.1, for HTTP/2, and for HTTP/1.1 with targets
// in absolute form.
func protocolClients(t *testing.T) map[string]*http.Client {
	var h2 http.Protocols
	h2.SetUnencryptedHTTP2(true)
	all := map[string]*http.Client{}
	for name, transport := range map[string]*http.Transport{
		"HTTP/1.1": {}, "HTTP/2": {Protocols: &h2},
		"absolute form": {Proxy: func(r *http.Request) (*url.URL, error) { return &url.URL{Scheme: "http", Host: r.URL.Host}, nil }},
	} {
		t.Cleanup(transport.CloseIdleConnections)
		all[name] = &http.Client{Transport: transport, Timeout: 10 * time.Second,
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	}
	return all
}

func startServeMux(t testing.TB) string {
	mux := http.NewServeMux()
	for pattern, body := range map[string]string{"/": "public", "/internal": "secret", "/internal/": "secret", "admin.example/": "secret"} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, body) })
	}
	return origin(t, mux.ServeHTTP)
}

func startFileServer(t testing.TB) string {
	dir := t.TempDir()
	for _, name := range []string{"internal/x", "internal/index.html", "index.html", "site/a/b"} {
		file := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		body := "public"
		if strings.HasPrefix(name, "internal") {
			body = "secret"
		}
		if err := os.WriteFile(file, []byte(body), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return origin(t, http.FileServer(http.Dir(dir)).ServeHTTP)
}

func startNginx(t testing.TB) string {
	binary, err := exec.LookPath("nginx")
	if err != nil {
		t.Skip("nginx is not installed: apt install nginx-light")
	}
	address, dir := porttest.Address(t), t.TempDir()
	config := fmt.Sprintf(`daemon off; worker_processes 1; pid %[1]s/pid; error_log %[1]s/error.log; events { worker_connections 64; }
http { access_log off; client_body_temp_path %[1]s/b; proxy_temp_path %[1]s/p; fastcgi_temp_path %[1]s/f; uwsgi_temp_path %[1]s/u; scgi_temp_path %[1]s/s;
  server { listen %[2]s default_server; location /internal { return 200 secret; } location / { return 200 public; } }
  server { listen %[2]s; server_name admin.example; location / { return 200 secret; } } }`, dir, address)
	if err := os.WriteFile(dir+"/nginx.conf", []byte(config), 0o644); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	nginx := exec.CommandContext(ctx, binary, "-e", dir+"/error.log", "-c", dir+"/nginx.conf")
	nginx.Cancel = func() error { return nginx.Process.Signal(os.Interrupt) } // nginx then ends its workers
	if err := nginx.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { stop(); nginx.Wait() })
	for range 500 {
		if c, err := net.Dial("tcp", address); err == nil {
			c.Close()
			return address
		}
		time.Sleep(10 * time.Millisecond)
	}
	log, _ := os.ReadFile(dir + "/error.log")
	t.Fatalf("nginx does not listen: %s", log)
	return ""
}
