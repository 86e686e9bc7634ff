package node

import (
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// BenchmarkReconcile measures how long one health change occupies the loop of a node with
// 10 000 backends.
func BenchmarkReconcile(b *testing.B) {
	dir := b.TempDir()
	file := filepath.Join(dir, "lbd.yaml")
	var text strings.Builder
	fmt.Fprintf(&text,
		"node: { name: edge-1, data_dir: %s, run_dir: %s }\nlisteners: { web: { bind: \":8080\" } }\nroutes: [{ pool: p0 }]\npools:\n",
		dir, dir)
	var ids []terms.BackendID
	for p := range 100 {
		fmt.Fprintf(&text, "  p%d:\n    check: { tcp: true }\n    backends:\n", p)
		for i := range 100 {
			address := fmt.Sprintf("10.%d.%d.1:80", p, i)
			fmt.Fprintf(&text, "      - %q\n", address)
			ids = append(ids, terms.BackendID{Pool: fmt.Sprint("p", p), Address: address})
		}
	}
	if err := os.WriteFile(file, []byte(text.String()), 0o600); err != nil {
		b.Fatal(err)
	}
	state, err := Load(Origin{File: file})
	if err != nil {
		b.Fatal(err)
	}
	defer state.Close()
	d := &diary{}
	m := &fakeMonitor{diary: d, health: map[terms.BackendID]terms.Health{}}
	for _, id := range ids {
		m.health[id] = terms.Up
	}
	n, err := New(Options{State: state, Supervisor: silent{newFakeSupervisor(d)}, Monitor: m, Log: slog.New(slog.DiscardHandler),
		Addresses: func() ([]netip.Addr, error) { return nil, nil }})
	if err != nil {
		b.Fatal(err)
	}
	n.addresses.refresh(n.opts)
	n.reconcile()
	for i := 0; b.Loop(); i++ {
		m.health[ids[i%len(ids)]] = terms.Health(1 + i%2)
		n.reconcile()
	}
}

// silent records no states, because formatting them would cost more than the loop.
type silent struct{ *fakeSupervisor }

func (silent) SetState(state.State) {}
