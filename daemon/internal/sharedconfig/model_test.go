package sharedconfig

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/testing/etcdtest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// TestEveryAcknowledgedEditTakesEffectOnce compares the store with a list of words. Commits are lost, lose their
// responses, arrive late or meet another edit; requests are repeated, nodes stop, and the store is recovered.
func TestEveryAcknowledgedEditTakesEffectOnce(t *testing.T) {
	t.Parallel()
	url := etcdtest.Start(t)
	rapid.Check(t, func(t *rapid.T) {
		m := &model{site: newSite(t, url, 3).start(), numbers: map[string]uint64{}}
		m.added(m.nodes[0], m.word())
		t.Repeat(map[string]func(*rapid.T){"add": m.add, "add again": m.add, "repeat": m.repeat,
			"restart": m.restart, "recover": m.recover, "": m.check})
		m.agree(m.words...)
	})
}

// Each step waits for a disk, so the usual run is short.
func init() {
	if testenv.Longest() {
		return
	}
	if err := errors.Join(flag.Set("rapid.checks", "3"), flag.Set("rapid.steps", "20")); err != nil {
		panic(err)
	}
}

type model struct {
	*site
	words   []string
	issued  int
	numbers map[string]uint64 // revision number by word, for the revisions that the store has receipts for
	late    []func() error    // commits that are still on their way
}

func (m *model) word() string {
	m.issued++
	return fmt.Sprint("w", m.issued)
}

func (m *model) live(t *rapid.T) *member {
	alive := slices.DeleteFunc(slices.Clone(m.nodes), func(n *member) bool { return n.dead.Load() })
	return alive[rapid.IntRange(0, len(alive)-1).Draw(t, "node")]
}

func (m *model) added(n *member, word string) {
	done := n.mustAdd(word)
	if !slices.Contains(m.words, word) {
		m.words = append(m.words, word)
	}
	m.numbers[word] = uint64(slices.Index(m.words, word) + 1)
	if got := done.Revision.Generation.Counter; got != m.numbers[word] {
		m.t.Fatalf("%s is in revision %d, want %d", word, got, m.numbers[word])
	}
}

func (m *model) add(t *rapid.T) {
	n, other, word := m.live(t), m.live(t), m.word()
	faults := map[string]func(send func() error) error{
		"none": func(send func() error) error { return send() },
		"lost": func(func() error) error { return context.DeadlineExceeded },
		"unanswered": func(send func() error) error {
			_ = send()
			return context.DeadlineExceeded
		},
		"late": func(send func() error) error {
			m.late = append(m.late, send)
			return context.DeadlineExceeded
		},
		"overtaken": func(send func() error) error {
			if other != n {
				m.added(other, m.word())
			}
			return send()
		},
	}
	fault := faults[rapid.SampledFrom([]string{"none", "lost", "unanswered", "late", "overtaken"}).Draw(t, "fault")]
	n.fault.Store(&fault)
	m.added(n, word)
}

func (m *model) repeat(t *rapid.T) {
	if word := rapid.SampledFrom(m.words).Draw(t, "word"); m.numbers[word] > 0 {
		m.added(m.live(t), word)
	}
	for _, send := range m.late {
		_ = send()
	}
	m.late = nil
}

func (m *model) restart(t *rapid.T) {
	if n := m.nodes[rapid.IntRange(1, len(m.nodes)-1).Draw(t, "node")]; n.dead.Load() {
		n.start()
	} else {
		n.stop()
	}
}

// recover starts an empty store, in which an edit must wait for the live node with the newest shared configuration.
func (m *model) recover(t *rapid.T) {
	m.agree(m.words...)
	for _, n := range m.nodes {
		n.stop()
	}
	m.wipe()
	m.late = nil // they go to the old store
	clear(m.numbers)
	for _, n := range m.nodes {
		n.dead.Store(false)
	}
	for _, n := range rapid.Permutation(m.nodes).Draw(t, "order") {
		n.start()
	}
	m.added(m.live(t), m.word())
}

func (m *model) check(t *rapid.T) {
	head, err := m.live(t).Head(context.Background())
	got := strings.Fields(string(head.Text))
	if err != nil || !slices.Equal(got, m.words) || head.Generation.Counter != uint64(len(m.words)) {
		t.Fatalf("revision %s has %v, error %v, want %v", head.Generation, got, err, m.words)
	}
}
