package override

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// The model keeps every command, with the commands that its node had received. The controllers
// must come to the same overrides from their bounded tables.

// past is a set of commands. It is immutable.
type past map[*command]bool

type command struct {
	id     terms.BackendID
	kind   kind   // "": the backend was removed and added again
	node   string // "": all
	set    bool
	weight int
	after  past
}

func (p past) union(o past) past {
	all := past{}
	maps.Copy(all, p)
	maps.Copy(all, o)
	return all
}

// replaced reports whether a later command has ended c on all nodes that c applies to.
func (p past) replaced(c *command) bool {
	for later := range p {
		if later.after[c] && later.id == c.id && (later.kind == "" || later.kind == c.kind && (later.node == "" || later.node == c.node)) {
			return true
		}
	}
	return false
}

// excepted reports whether a later command for one node has ended c there.
func (p past) excepted(c *command, node string) bool {
	for later := range p {
		if c.node == "" && later.after[c] && later.id == c.id && later.kind == c.kind && later.node == node &&
			(!later.set || later.kind == weight) && !p.replaced(later) {
			return true
		}
	}
	return false
}

func (p past) overrides(node string) map[terms.BackendID]state.Admin {
	all := map[terms.BackendID]state.Admin{}
	for c := range p {
		if !c.set || c.node != "" && c.node != node || p.replaced(c) || p.excepted(c, node) {
			continue
		}
		a := all[c.id]
		a.Drain, a.Disable = a.Drain || c.kind == drain, a.Disable || c.kind == disable
		if c.kind == weight && (a.Weight == nil || c.weight < *a.Weight) {
			a.Weight = &c.weight
		}
		all[c.id] = a
	}
	return all
}

func describe(all map[terms.BackendID]state.Admin) (text string) {
	for _, id := range []terms.BackendID{first, second} {
		a := all[id]
		text += fmt.Sprintf(" %s drain=%v disable=%v", id, a.Drain, a.Disable)
		if a.Weight != nil {
			text += fmt.Sprint(" weight=", *a.Weight)
		}
	}
	return text
}

type model struct {
	*cluster
	memory, disk map[*node]past
	offered      map[string]past // by the published bytes
	images       map[*node]image
}

type image struct {
	file []byte
	past past
}

func (m *model) pick(t *rapid.T) *node {
	return m.nodes[rapid.IntRange(0, len(m.nodes)-1).Draw(t, "node")]
}

func (m *model) exchange(n *node) {
	for _, r := range n.Records(tableTopic.Record(0)) {
		if r.Alive && r.Member != n.name {
			m.memory[n] = m.memory[n].union(m.offered[string(r.Body)])
		}
	}
	n.exchange()
	if body := string(n.Body(n.name, tableTopic.Record(0))); m.offered[body] == nil {
		m.offered[body] = m.memory[n]
	}
}

func (m *model) confirm(n *node) {
	n.confirm()
	m.disk[n] = m.memory[n]
}

func (m *model) settle() {
	for range 4 {
		for _, n := range m.nodes {
			for _, o := range m.nodes {
				n.receiveFrom(o)
			}
			m.exchange(n)
			m.confirm(n)
		}
	}
}

func (m *model) command(t *rapid.T) {
	n := m.pick(t)
	c := &command{
		id: rapid.SampledFrom([]terms.BackendID{first, first, second}).Draw(t, "backend"), set: rapid.Bool().Draw(t, "set"),
		kind: rapid.SampledFrom([]kind{drain, drain, disable, weight}).Draw(t, "kind"), weight: rapid.IntRange(0, 3).Draw(t, "weight"),
		node: rapid.SampledFrom([]string{"", "", "", "a", "b"}).Draw(t, "only"),
	}
	o := api.BackendOverride{ID: c.id, Node: c.node}
	switch {
	case c.kind == drain:
		o.Drain = &c.set
	case c.kind == disable:
		o.Disable = &c.set
	case c.set:
		o.Weight = &c.weight
	default:
		o.ClearWeight = true
	}
	m.exchange(n)
	receipt := n.command(o)
	c.after = m.memory[n]
	m.memory[n] = c.after.union(past{c: true})
	m.disk[n] = m.memory[n]
	if rapid.Bool().Draw(t, "settle") {
		m.settle()
		if pending, _ := n.Confirmations(receipt); pending != nil {
			t.Fatalf("%v never confirm", pending)
		}
	}
	pending, unreachable := n.Confirmations(receipt)
	for _, o := range m.nodes {
		if !slices.Contains(slices.Concat(pending, unreachable), o.name) && !m.disk[o][c] {
			t.Fatalf("%s has confirmed a command that is not on its disk", o.name)
		}
	}
}

func (m *model) restart(t *rapid.T) {
	n := m.pick(t)
	path := filepath.Join(n.store.Path, savedFile)
	switch rapid.SampledFrom([]string{"restart", "reinstall", "take an image", "use the image"}).Draw(t, "how") {
	case "reinstall":
		n.reinstall()
		m.disk[n] = nil
	case "take an image":
		if file, err := os.ReadFile(path); err == nil {
			m.images[n] = image{file, m.disk[n]}
		}
	case "use the image":
		if old, taken := m.images[n]; taken && os.WriteFile(path, old.file, 0o600) == nil {
			m.disk[n] = old.past
		}
	}
	n.start()
	m.memory[n] = m.disk[n]
}

func (m *model) removeAndAdd(t *rapid.T) {
	n := m.pick(t)
	n.Configure(Known{Config: withoutFirst}, true)
	n.Configure(Known{Config: n.config}, true)
	m.memory[n] = m.memory[n].union(past{{id: first, after: m.memory[n]}: true})
}

var withoutFirst = listing(second)

func (m *model) check(t *rapid.T) {
	for _, n := range m.nodes {
		if got, want := describe(n.State().Backends), describe(m.memory[n].overrides(n.name)); got != want {
			t.Fatalf("%s has%s\nwant%s", n.name, got, want)
		}
	}
}

func TestNodesAgreeWithTheModelThroughPartitionsAndRestarts(t *testing.T) {
	base := testenv.MemoryDir(t)
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(base, "override")
		if err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(dir)
		m := &model{newCluster(t, dir, "a", "b", "c"), map[*node]past{}, map[*node]past{}, map[string]past{}, map[*node]image{}}
		t.Repeat(map[string]func(*rapid.T){
			"": m.check, "command": m.command, "another command": m.command, "restart": m.restart, "remove and add": m.removeAndAdd,
			"partition": func(t *rapid.T) { m.pick(t).side = rapid.IntRange(0, 1).Draw(t, "side") },
			"receive":   func(t *rapid.T) { m.pick(t).receiveFrom(m.pick(t)) },
			"exchange":  func(t *rapid.T) { m.exchange(m.pick(t)) },
			"confirm":   func(t *rapid.T) { m.confirm(m.pick(t)) },
		})
		var all past
		for _, n := range m.nodes {
			n.side, all = 0, all.union(m.memory[n])
		}
		m.settle()
		publishing := 0
		for _, n := range m.nodes {
			m.memory[n] = all
			if n.published != nil {
				publishing++
			}
		}
		m.check(t)
		if publishing != 0 && publishing != publishers {
			t.Fatalf("%d nodes publish the same table", publishing)
		}
	})
}
