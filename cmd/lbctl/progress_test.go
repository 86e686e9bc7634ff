package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// slowNode delays the responses that take long on a real node.
type slowNode struct{ *fakeNode }

func slowly() { time.Sleep(2 * quietFor) }

func (n slowNode) Apply(ctx context.Context, d api.Draft, a api.ChangeOptions) (api.ChangeResult, error) {
	slowly()
	return n.fakeNode.Apply(ctx, d, a)
}

func (n slowNode) Adopt(ctx context.Context, a api.ChangeOptions) (api.ChangeResult, error) {
	slowly()
	return n.fakeNode.Adopt(ctx, a)
}

func (n slowNode) Release(ctx context.Context, o admin.ReleaseRequest, a api.ChangeOptions) (api.ChangeResult, error) {
	slowly()
	return n.fakeNode.Release(ctx, o, a)
}

func (n slowNode) Rollback(ctx context.Context, o admin.RollbackRequest, a api.ChangeOptions) (api.ChangeResult, error) {
	slowly()
	return n.fakeNode.Rollback(ctx, o, a)
}

func (n slowNode) Reload(ctx context.Context, a api.ChangeOptions) (api.ChangeResult, error) {
	slowly()
	return n.fakeNode.Reload(ctx, a)
}

func (n slowNode) EditBackend(ctx context.Context, e api.BackendEdit, a api.ChangeOptions) (api.ChangeResult, error) {
	slowly()
	return n.fakeNode.EditBackend(ctx, e, a)
}

func (n slowNode) Upgrade(ctx context.Context, o admin.UpgradeRequest, a api.ChangeOptions) error {
	slowly()
	n.mu.Lock()
	n.status.Workers = append(n.status.Workers, api.Worker{Name: "0.0", PID: 4000, State: "draining"})
	n.mu.Unlock()
	time.AfterFunc(2*quietFor, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.status.Workers = n.status.Workers[:1]
	})
	return n.fakeNode.Upgrade(ctx, o, a)
}

func (n slowNode) DrainListener(ctx context.Context, o admin.DrainRequest, a api.ChangeOptions) error {
	err := n.fakeNode.DrainListener(ctx, o, a)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.status.Listeners[0].Drain = "draining"
	time.AfterFunc(2*quietFor, func() { n.fakeNode.DrainListener(ctx, o, a) })
	return err
}

// On a terminal, a waiting command shows its progress and the elapsed time. The line is
// gone when the result appears.
func TestWaitsShowTheirProgressOnATerminal(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	document, err := filepath.Abs(filepath.Join("testdata", "document.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ command, progress, verdict string }{
		{"config apply -f " + document, "preparing the configuration in the workers (", "Generation 43@edge-1 is running"},
		{"config adopt", "preparing the configuration in the workers (", "Generation 43@edge-1 is running"},
		{"config release --discard", "preparing the configuration in the workers (", "Generation 43@edge-1 is running"},
		{"config rollback 41@edge-1", "preparing the configuration in the workers (", "Generation 43@edge-1 is running"},
		{"config reload", "preparing the configuration in the workers (", "42@edge-1"},
		{"backend remove app/10.0.1.1:8080", "preparing the configuration in the workers (", "Generation 43@edge-1 is running"},
		{"backend drain app/10.0.1.1:8080 --wait", "app/10.0.1.1:8080: 3 requests in progress (", "app/10.0.1.1:8080 is empty"},
		{"listener drain web --wait", "web: 12 connections open (", "web is closed"},
		{"node drain --wait", "edge-1: 12 connections open (", "edge-1 is empty"},
		{"node leave --wait", "edge-1: 12 connections open (", "edge-1 has left"},
		{"upgrade", "starting the new workers (", "the new workers are serving; the old workers are draining"},
		{"upgrade --wait", "1 old worker draining", "the new workers are serving; the old workers have exited"},
	} {
		t.Run(c.command, func(t *testing.T) {
			t.Parallel()
			n := newFakeNode("shared")
			n.drains = 8
			socket := filepath.Join(t.TempDir(), "lbd.sock")
			leaves := make(chan struct{}, 1)
			n.leave = func() { leaves <- struct{}{} }
			stop, err := serve(socket, slowNode{n})
			if err != nil {
				t.Fatal(err)
			}
			stop = sync.OnceFunc(stop)
			t.Cleanup(stop)
			shell := exec.Command("sh", "-c", fmt.Sprintf("lbctl --addr %s %s; echo exit $?", socket, c.command))
			shell.Env = append(os.Environ(), "TERM=xterm")
			w := onTerminal(t, 100, 20, shell)
			w.until(c.progress, func(text string) bool { return strings.Contains(text, c.progress) })
			if strings.HasPrefix(c.command, "node leave") {
				<-leaves
				stop()
			}
			w.until("the verdict", func(text string) bool {
				return strings.Contains(text, c.verdict) && strings.Contains(text, "exit 0") && !strings.Contains(text, c.progress)
			})
		})
	}
}
