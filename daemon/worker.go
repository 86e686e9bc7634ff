//go:build linux

package daemon

import (
	"context"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/daemon/internal/otlp"
	"github.com/cirque-lb/lb/daemon/internal/ownmetrics"
	"github.com/cirque-lb/lb/daemon/internal/worker"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/discovered"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/l7/spool"
	"github.com/cirque-lb/lb/internal/stats"
)

// newWorker returns the command that runs a worker. The supervisor executes this command.
func newWorker() *cobra.Command {
	return &cobra.Command{
		Use: "worker", Hidden: true, DisableFlagParsing: true,
		Run: func(_ *cobra.Command, args []string) { os.Exit(thisProgram.worker().Main(args)) },
	}
}

func (p *program) worker() worker.Program {
	return worker.Program{
		Version: p.version(), Parse: p.parseInWorker, New: p.newProxy, OneStack: p.compiled != nil,
		Grants: worker.Grants{Read: p.Read, Write: p.Write, Exec: p.Exec},
	}
}

// inProcessWorker returns the value for supervisor.Options.InProcess.
func (p *program) inProcessWorker() func(control.InProcess) int {
	if !p.isOneProcess {
		return nil
	}
	return p.worker().RunInProcess
}

var errOneProcess = &node.Error{
	Kind: node.Rejected, Text: "the program runs in one process, which cannot replace itself", Hint: "stop it, and start it again",
}

func (p *program) newProxy(s worker.Start) (worker.Server, error) {
	// Package nethttp and the program's own code log through the default logger.
	if p.test == nil && !hasOwnLogger() {
		slog.SetDefault(s.Log)
	}
	var idleGrace time.Duration
	if p.test != nil {
		idleGrace = 20 * time.Millisecond // the idle connections of http.Get would add up to 10 s to each test
	}
	spans := otlp.New(s.Log)
	server, err := proxy.New(proxy.Options{
		Threads: s.Threads, Filters: p.filters, Access: s.Access, Log: s.Log, Flight: s.Flight, Cache: s.Cache,
		Disks: s.Disks, Limits: s.Limits, Spool: spool.OnDisk(s.Spool), Secrets: s.Secrets,
		Span: spans.Add, Start: p.Start, Run: p.Run, Stop: p.Stop, IdleGrace: idleGrace, KeepProcessors: s.KeepProcessors,
	})
	// Remove Prometheus's default go_* and process_* metrics. They are costly to collect, and on /metrics those names
	// already describe the supervisor.
	prometheus.Unregister(collectors.NewGoCollector())
	prometheus.Unregister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	own := &ownmetrics.Reader{From: prometheus.DefaultGatherer, Log: s.Log}
	return workerProxy{server, spans, new(discovered.Cache), own, p.version()}, err
}

// hasOwnLogger reports whether the program has called slog.SetDefault or log.SetOutput. Both change the writer of
// package log. Such a logger must stay, because it may hide secrets.
func hasOwnLogger() bool { return log.Writer() != os.Stderr }

// workerProxy adapts a proxy.Proxy and its span exporter to package worker.
type workerProxy struct {
	*proxy.Proxy
	spans   *otlp.Exporter
	found   *discovered.Cache // needs no lock, because the worker prepares one configuration at a time
	own     *ownmetrics.Reader
	version string
}

// Prepare builds a configuration, and returns a function that switches to that configuration. One entry in files lists
// the discovered backends.
func (p workerProxy) Prepare(generation uint64, c *config.Config, files map[string][]byte) (func(), error) {
	found, err := p.found.Decode(files[config.FoundFile])
	if err != nil {
		return nil, err
	}
	s, err := p.Proxy.Prepare(generation, p.found.Merge(c, found), files)
	if err != nil {
		return nil, err
	}
	collector, err := p.spans.Prepare(c, files, p.version)
	if err != nil {
		return nil, err
	}
	return func() { p.spans.Use(collector); p.Commit(s) }, nil
}

func (p workerProxy) Run(ctx context.Context) error {
	go p.spans.Run(ctx)
	return p.Proxy.Run(ctx)
}

func (p workerProxy) Flush() {
	p.Proxy.Flush()
	p.spans.Close()
}

func (p workerProxy) Stats() stats.Stats {
	s := p.Proxy.Stats()
	s.Samples = append(s.Samples, p.spans.Samples()...)
	s.Samples = append(s.Samples, p.own.Samples()...)
	return s
}
