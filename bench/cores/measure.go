package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const lbdConfig = `
node: { name: cores, data_dir: "{dir}/data", run_dir: "{dir}/run" }
workers: { processes: {processes}, threads: {threads} }
fastpath: { mode: off }
log: { level: error, access: {access} }
admin: { http: "" }
listeners:
  web: { bind: "127.0.0.1:{port}" }
  tls: { bind: "127.0.0.1:{h2}", protocol: https, tls: { certificates: [{ cert: "{dir}/cert.pem", key: "{dir}/cert.key" }] } }
routes: [{ filters: [{filters}], pool: app }]
pools: { app: { backends: [{origin}], {pool} } }
`

// perThread is the number of clients for each thread. Each has one request in progress.
const perThread = 16

// measure returns the operations per request, by site. start is the text that starts the recording.
func (b *bench) measure(r row, l layout, start string) (map[site]float64, error) {
	records := filepath.Join(b.dir, "records")
	if err := errors.Join(os.RemoveAll(records), os.Mkdir(records, 0o777), os.Chmod(records, 0o777)); err != nil {
		return nil, err
	}
	p, err := b.start(r, l)
	if err != nil {
		return nil, err
	}
	defer p.Kill()
	load := newLoad(r, p, cmp.Or(r.clients, perThread*l.threads))
	defer load.close()
	if err := errors.Join(p.Node().AwaitReady(l.processes), load.connect(), load.send(*requests)); err != nil {
		return nil, err
	}
	if _, err := signal(records, "start", start, "*.started", l.processes); err != nil {
		return nil, err
	}
	if err := load.send(*requests); err != nil {
		return nil, err
	}
	files, err := signal(records, "stop", "stop", "*.json", l.processes)
	var all []access
	for _, file := range files {
		var some []access
		text, readErr := os.ReadFile(file)
		err = errors.Join(err, readErr, json.Unmarshal(text, &some))
		if string(text) == "null" {
			return nil, errors.New("a worker had too many events; lower -requests")
		}
		all = append(all, some...)
	}
	counts := shared(slices.DeleteFunc(all, func(a access) bool { return a.Periodic }))
	for s := range counts {
		counts[s] /= float64(*requests)
	}
	return counts, err
}

func (b *bench) start(r row, l layout) (*rig.Running, error) {
	access := "off"
	if r.log {
		access = `"{dir}/access.log"`
	}
	config := strings.NewReplacer("{processes}", fmt.Sprint(l.processes), "{threads}", fmt.Sprint(l.threads/l.processes),
		"{access}", access, "{filters}", r.filters, "{pool}", r.pool).Replace(lbdConfig)
	p := rig.Proxy{Name: "lbd", Config: config, Command: func(_, file string) *exec.Cmd { return exec.Command(b.lbd, "run", "-c", file) }}
	return p.Start(strings.Join(b.origins[:cmp.Or(r.backends, 4)], ", "))
}

// signal writes a file for the workers, and returns their n responses.
func signal(dir, name, text, responses string, n int) (files []string, err error) {
	if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
		return nil, err
	}
	err = rig.Until(context.Background(), time.Minute, func() error {
		files, _ = filepath.Glob(filepath.Join(dir, responses))
		if len(files) != n {
			return fmt.Errorf("%d of %d workers have written %s", len(files), n, responses)
		}
		return nil
	})
	return files, err
}

type load struct {
	url     string
	clients []*http.Client
}

func newLoad(r row, p *rig.Running, connections int) *load {
	l := &load{url: "http://" + p.Addr}
	if r.http2 {
		l.url = "https://" + p.H2
	}
	for range connections {
		transport := &http.Transport{ForceAttemptHTTP2: true, DisableKeepAlives: r.closes,
			TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
		l.clients = append(l.clients, &http.Client{Transport: transport, Timeout: time.Minute})
	}
	return l
}

// connect opens one connection after the other, because lbd limits concurrent handshakes.
func (l *load) connect() error {
	for i := range l.clients {
		if err := l.request(i); err != nil {
			return err
		}
	}
	return nil
}

func (l *load) send(n int) error {
	var sent atomic.Int64
	return rig.Repeat(len(l.clients), func() bool { return sent.Add(1) <= int64(n) }, l.request)
}

func (l *load) request(i int) error {
	res, err := l.clients[i].Get(l.url)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if _, err = io.Copy(io.Discard, res.Body); err == nil && res.StatusCode != http.StatusOK {
		err = errors.New(res.Status)
	}
	return err
}

func (l *load) close() {
	for _, c := range l.clients {
		c.CloseIdleConnections()
	}
}
