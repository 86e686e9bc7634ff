package main

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// origins are the backends of a trial. guides/README.md lists them, and the headers that make them misbehave.
type origins struct {
	backends
	addresses map[string]string
	extra     result          // guarded by mu, like peers
	peers     map[string]bool // addresses of the connections that have carried a request
}

func startOrigins(t *testing.T, ca *certtest.Authority) *origins {
	o := &origins{backends: backends{received: map[string]result{}}, extra: result{}, peers: map[string]bool{}}
	o.addresses = map[string]string{"dead": rig.FreeAddr()}
	t.Cleanup(o.close)
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	for _, name := range []string{"a", "b", "c", "secure", "gate", "copy", "proxied"} {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		o.addresses[name] = ln.Addr().String()
		switch name {
		case "secure":
			ln = tls.NewListener(ln, &tls.Config{Certificates: []tls.Certificate{ca.Issue(time.Hour, name, "secure.example").TLS()}})
		case "proxied":
			t.Cleanup(func() { ln.Close() })
			go serveFirstBytes(ln)
			continue
		}
		server := &http.Server{Handler: o.misbehaving(name), Protocols: protocols, ErrorLog: log.New(io.Discard, "", 0)}
		o.servers = append(o.servers, server)
		go server.Serve(ln)
	}
	return o
}

// serveFirstBytes responds with the quoted beginning of each connection, where the PROXY protocol has its header.
func serveFirstBytes(ln net.Listener) {
	for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
		go func() {
			defer c.Close()
			r := bufio.NewReader(c)
			first, _ := r.Peek(20)
			fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\nx-first: %q\r\n\r\n", first)
			io.Copy(io.Discard, r)
		}()
	}
}

func (o *origins) placeholders() (pairs []string) {
	for name, address := range o.addresses {
		_, port, _ := net.SplitHostPort(address)
		pairs = append(pairs, "{"+name+"}", address, "{"+name+".port}", port)
	}
	return pairs
}

func (o *origins) misbehaving(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		asked := func(fault string) bool { return r.Header.Get("x-"+fault) == name || r.Header.Get("x-"+fault) == "all" }
		switch {
		case name == "gate" || name == "copy":
			o.note(result{name + " target": r.RequestURI, name + " url": r.Header.Get("x-original-url")})
			if r.Header.Get("x-pass") == "" {
				w.WriteHeader(http.StatusUnauthorized)
			}
			return
		case r.Header.Get("x-case") == "":
			o.answerCheck(name, w, r)
			return
		}
		o.mu.Lock()
		o.extra["began"], o.extra["protocol"], o.extra["reused"] = name, r.Proto, fmt.Sprint(o.peers[r.RemoteAddr])
		o.peers[r.RemoteAddr] = true
		o.mu.Unlock()
		switch {
		case asked("fail"):
			w.WriteHeader(http.StatusServiceUnavailable)
		case asked("close"):
			panic(http.ErrAbortHandler)
		case asked("stall"):
			w.Header().Set("content-length", "9")
			http.NewResponseController(w).Flush()
			fallthrough
		case asked("hang"):
			io.Copy(io.Discard, r.Body)
			<-r.Context().Done()
			panic(http.ErrAbortHandler)
		default:
			o.handler(name)(w, r)
		}
	}
}

// answerCheck passes a health check, except that backend a behaves as the path says.
func (o *origins) answerCheck(name string, w http.ResponseWriter, r *http.Request) {
	o.note(result{"check " + r.URL.Path: r.Method + " " + r.Proto})
	if name == "a" {
		w.WriteHeader(cmp.Or(map[string]int{"/sick": 503, "/moved": 302}[r.URL.Path], 200))
	}
	fmt.Fprint(w, "backend ", name)
}

func (o *origins) note(r result) {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.Copy(o.extra, r)
}

// forget prepares the next request. It keeps what arrives apart from requests.
func (o *origins) forget() {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(o.received)
	maps.DeleteFunc(o.extra, func(key, _ string) bool { return !strings.HasPrefix(key, "check ") && !strings.HasPrefix(key, "copy ") })
}

func (o *origins) addAll(place string, to result) {
	o.addReceived(place, to)
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.Copy(to, o.extra)
}
