package main

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	serverName = "localhost"
	clientName = "alice"
	pageOrigin = "https://" + serverName
)

// A site is a running proxy with its origins.
type site struct {
	options
	dir       string // holds certificates and logs
	authority *certtest.Authority
	client    certtest.Pair
	listeners map[string]string // addresses by name
	proxy     *rig.Running
	replaced  []int // workers
	closers   []func()
}

func (s *site) file(name string) string { return filepath.Join(s.dir, name) }

func (s *site) start(e *experiment) (err error) {
	s.options, s.authority = e.options, certtest.New("handover")
	s.dir, err = os.MkdirTemp("", "handover-")
	if err != nil {
		return err
	}
	server := s.authority.Issue(24*time.Hour, serverName, serverName, "127.0.0.1")
	s.client = s.authority.Issue(24*time.Hour, clientName)
	err = errors.Join(os.Chmod(s.dir, 0o777), // for workers without privileges
		server.Write(s.dir, "server"), s.client.Write(s.dir, "client"), os.WriteFile(s.file("ca.pem"), s.authority.PEM(), 0o644))
	if err != nil {
		return err
	}
	pairs, err := s.startOrigins(e, &tls.Config{Certificates: []tls.Certificate{server.TLS()}})
	if err != nil {
		return err
	}
	s.listeners = map[string]string{}
	for _, name := range []string{"https", "mutual", "tls"} {
		s.listeners[name] = rig.FreeAddr()
		pairs = append(pairs, "{"+name+"}", s.listeners[name])
	}
	p, err := proxyOf(e.options)
	if err != nil {
		return err
	}
	p.Log = s.file("proxy.log")
	s.proxy, err = p.Start("", append(pairs, "{files}", s.dir)...)
	if err != nil {
		return fmt.Errorf("%w\n%s", err, rig.LogTail(p.Log))
	}
	s.listeners["http"] = s.proxy.Addr
	if e.proxy == "lbd" {
		return s.proxy.Node().AwaitReady(1)
	}
	return nil
}

// startOrigins returns the placeholders of the backends and their addresses.
func (s *site) startOrigins(e *experiment, secure *tls.Config) (pairs []string, err error) {
	serveGRPC := func(options ...grpc.ServerOption) func(net.Listener) {
		server := grpc.NewServer(append(options, grpc.ForceServerCodec(rawCodec{}), grpc.UnknownServiceHandler(e.serveGRPC))...)
		return func(l net.Listener) { server.Serve(l) }
	}
	for name, serve := range map[string]func(net.Listener){
		"plain":  func(l net.Listener) { http.Serve(l, e) },
		"secure": func(l net.Listener) { http.Serve(tls.NewListener(l, secure), e) },
		"grpc":   serveGRPC(),
		"grpcs":  serveGRPC(grpc.Creds(credentials.NewTLS(secure))),
		"bytes":  func(l net.Listener) { rig.Accept(l, func(c net.Conn) { go e.serveBytes(c) }) },
	} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		go serve(l)
		s.closers, pairs = append(s.closers, func() { l.Close() }), append(pairs, "{"+name+"}", l.Addr().String())
	}
	return pairs, nil
}

// close ends the proxy, and keeps its logs.
func (s *site) close() {
	if s.proxy != nil {
		s.proxy.Stop()
	}
	for _, end := range s.closers {
		end()
	}
	if s.dir == "" {
		return
	}
	if err := rig.CopyLogs(s.logs, s.dir); err != nil {
		log.Printf("keep the logs: %v", err)
	}
	os.RemoveAll(s.dir)
}

// replaceWorkers runs a change, and waits for a new worker.
func (s *site) replaceWorkers(change func() error) error {
	old := rig.Children(s.proxy.Pid)
	if err := change(); err != nil {
		return err
	}
	s.replaced = old
	isNew := func(pid int) bool { return !slices.Contains(old, pid) }
	if !poll.Until(s.patience, 10*time.Millisecond, func() bool { return slices.ContainsFunc(rig.Children(s.proxy.Pid), isNew) }) {
		return fmt.Errorf("no new worker within %v", s.patience)
	}
	return nil
}

// oldWorkers returns the replaced workers that still run.
func (s *site) oldWorkers() []int {
	return slices.DeleteFunc(slices.Clone(s.replaced), func(pid int) bool { return rig.Resident([]int{pid}) == 0 })
}

// reloadLBD adds a route, which is the last key of the file.
func (s *site) reloadLBD(n int) error {
	text, err := os.ReadFile(s.proxy.File)
	if err != nil {
		return err
	}
	text = fmt.Appendf(text, "  - { match: { path: /reload-%d }, pool: plain }\n", n)
	return errors.Join(os.WriteFile(s.proxy.File, text, 0o644), s.proxy.Node().Ctl("config", "reload"))
}

// awaitBinary waits until the supervisor and its new children run a program.
func (s *site) awaitBinary(path string) error {
	want, err := os.Stat(path)
	if err != nil {
		return err
	}
	differs := func(pid int) bool {
		got, err := os.Stat(fmt.Sprintf("/proc/%d/exe", pid))
		return err == nil && !slices.Contains(s.replaced, pid) && !os.SameFile(got, want)
	}
	if !poll.Until(s.patience, 20*time.Millisecond, func() bool { return !slices.ContainsFunc(rig.Family(s.proxy.Pid), differs) }) {
		return fmt.Errorf("some processes do not run %s after %v", path, s.patience)
	}
	return nil
}

var fallbacks = regexp.MustCompile(`(?m)^lbd_tls_fallbacks_total\S* [1-9].*$`)

// checkFallbacks requires that the record layer has taken every TLS connection.
func (s *site) checkFallbacks() error {
	text, err := s.proxy.Node().Metrics()
	if found := fallbacks.FindAll(text, -1); found != nil {
		return fmt.Errorf("connections stay with crypto/tls: %s", found)
	}
	return err
}
