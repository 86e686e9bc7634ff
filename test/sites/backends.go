package main

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// backends are the servers of a site. They record each complete request by its header X-Case.
type backends struct {
	servers []*http.Server

	mu       sync.Mutex
	received map[string]result
	failed   map[string]int // checks that got a 503, by the elements of site.failing
}

// startBackends serves each backend that a file of lbd names, and enters the host names into /etc/hosts.
func (l *lab) startBackends(s site, config string) (*backends, error) {
	b := &backends{received: map[string]result{}, failed: map[string]int{}}
	for _, check := range s.failing {
		b.failed[check] = 0
	}
	ports := map[string][]string{}
	for _, m := range regexp.MustCompile(`"([\w.-]+):(\d+)"`).FindAllStringSubmatch(config[strings.Index(config, "\npools:"):], -1) {
		ports[m[1]] = append(ports[m[1]], m[2], cmp.Or(s.checkPort, m[2]))
	}
	names, hosts := slices.Sorted(maps.Keys(ports)), "127.0.0.1 localhost\n"
	secure := &tls.Config{
		Certificates: []tls.Certificate{l.ca.Issue(time.Hour, "backend", append(names, "mail.example")...).TLS()},
		ClientAuth:   tls.VerifyClientCertIfGiven, ClientCAs: l.ca.Pool(),
	}
	for i, name := range names {
		address := name
		if net.ParseIP(name) == nil {
			address = fmt.Sprint("10.0.2.", i+1)
			hosts += address + " " + name + "\n"
		}
		for _, port := range slices.Compact(slices.Sorted(slices.Values(ports[name]))) {
			ln, err := net.Listen("tcp", net.JoinHostPort(address, port))
			if err != nil {
				return b, err
			}
			if slices.Contains(strings.Fields(s.tlsPorts), port) {
				ln = tls.NewListener(ln, secure)
			}
			server := &http.Server{Handler: b.handler(name), ErrorLog: log.New(io.Discard, "", 0), DisableGeneralOptionsHandler: true}
			b.servers = append(b.servers, server)
			go func() { _ = server.Serve(ln) }() // until close
		}
	}
	return b, os.WriteFile(l.dir+"/hosts", []byte(hosts), 0o644)
}

// handler responds with the status in the request's X-Status, and with the header in each X-Reply.
func (b *backends) handler(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("x-case") == "" {
			w.WriteHeader(b.check(name + " " + r.URL.Path))
			return
		}
		sum := sha256.New()
		n, err := io.Copy(sum, r.Body)
		if err != nil {
			return
		}
		got := result{"backend": name, "method": r.Method, "target": r.RequestURI, "request host": r.Host}
		got["request body"] = fmt.Sprintf("%d bytes, %.8x", n, sum.Sum(nil))
		if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
			got["proxy's certificate"] = r.TLS.PeerCertificates[0].Subject.CommonName
		}
		got.addHeader("request ", r.Header)
		b.mu.Lock()
		b.received[r.Header.Get("x-case")] = got
		b.mu.Unlock()
		for _, line := range r.Header.Values("x-reply") {
			field, value, _ := strings.Cut(line, ": ")
			w.Header().Add(field, value)
		}
		if r.Header.Get("upgrade") == "websocket" {
			w.Header().Set("connection", "upgrade")
			w.Header().Set("upgrade", "websocket")
			w.WriteHeader(http.StatusSwitchingProtocols)
			return
		}
		status, _ := strconv.Atoi(r.Header.Get("x-status")) // 0 without the header
		w.WriteHeader(cmp.Or(status, http.StatusOK))
		fmt.Fprintln(w, "a response of a backend")
	}
}

func (b *backends) check(id string) (status int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, fails := b.failed[id]; !fails {
		return http.StatusOK
	}
	b.failed[id]++
	return http.StatusServiceUnavailable
}

// checksHaveFailed returns nil when each failing backend is down. That takes three checks, so the fourth one proves it.
func (b *backends) checksHaveFailed() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, n := range b.failed {
		if n < 4 {
			return fmt.Errorf("%s has got %d checks", id, n)
		}
	}
	return nil
}

func (b *backends) addReceived(place string, to result) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.Copy(to, b.received[place])
}

func (b *backends) close() {
	for _, server := range b.servers {
		server.Close()
	}
}
