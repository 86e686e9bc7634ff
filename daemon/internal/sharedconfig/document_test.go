package sharedconfig

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/etcdtest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestConcurrentEditsAllSucceed(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 4).start()
	var clients sync.WaitGroup
	for client := range 8 {
		clients.Go(func() {
			for i := range 5 {
				if _, err := s.nodes[client%4].add(fmt.Sprintf("%d.%d", client, i)); err != nil {
					t.Error(err)
				}
			}
		})
	}
	clients.Wait()
	head, err := s.nodes[0].Head(t.Context())
	words := strings.Fields(string(head.Text))
	if distinct := slices.Compact(slices.Sorted(slices.Values(words))); err != nil || len(words) != 40 || len(distinct) != 40 {
		t.Fatalf("the document has %v, error %v, want 40 different words", words, err)
	}
	s.agree(words...)
}

func TestASlowEditGetsItsTurn(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 2).start()
	attempts := 0
	var overtaking sync.WaitGroup
	defer overtaking.Wait()
	_, err := s.nodes[0].Edit(t.Context(), Request{}, func(a *Attempt) error {
		attempts++
		if attempts == 1 {
			s.nodes[1].mustAdd("first")
		} else {
			overtaking.Go(func() { _, _ = s.nodes[1].add("last") })
			s.until("the other edit waits", func() bool { v, _ := s.nodes[0].read(t.Context()); return len(v.queue) == 2 })
		}
		return a.Commit(t.Context(), fmt.Appendf(nil, "%s slow", a.Head.Text))
	})
	if err != nil {
		t.Fatal(err)
	}
	s.agree("first", "slow", "last")
}

func TestAnUnansweredCommitHasAnUnknownOutcomeUntilItIsRepeated(t *testing.T) {
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 2).start()
	ctx, cancel := context.WithCancel(t.Context())
	fault := func(send func() error) error {
		_ = send()
		cancel() // the edit cannot read the result either
		return context.DeadlineExceeded
	}
	s.nodes[0].fault.Store(&fault)
	_, err := s.nodes[0].Edit(ctx, Request{Command: "once"}, func(a *Attempt) error { return a.Commit(ctx, []byte("once")) })
	unknown, ok := errors.AsType[*UnknownError](err)
	if !ok {
		t.Fatalf("got %v, want an unknown outcome", err)
	}
	twice := func(a *Attempt) error { return a.Commit(t.Context(), []byte("twice")) }
	if done, err := s.nodes[1].Edit(t.Context(), Request{ID: unknown.Request, Command: "once"}, twice); err != nil || !done.Committed {
		t.Errorf("the repetition returns %+v, %v", done, err)
	}
	if _, err := s.nodes[1].Edit(t.Context(), Request{ID: unknown.Request, Command: "other"}, twice); !errors.Is(err, ErrReused) {
		t.Errorf("another command with the ID returns %v", err)
	}
	s.agree("once")
}

func TestCommitsThatKeepFailingNameTheirCause(t *testing.T) {
	t.Parallel()
	m := newSite(t, etcdtest.Start(t), 1).start().nodes[0]
	for answer, want := range map[error]error{rpctypes.ErrGRPCNoLeader: ErrNoQuorum, rpctypes.ErrGRPCNoSpace: ErrRejected} {
		fault := func(func() error) error { return answer }
		_, err := m.Edit(t.Context(), Request{}, func(a *Attempt) error {
			m.fault.Store(&fault)
			return a.Commit(t.Context(), []byte("text"))
		})
		if !errors.Is(err, want) {
			t.Errorf("after %v: got %v, want %v", answer, err, want)
		}
	}
}

func TestAnEditFailsWithoutAQuorum(t *testing.T) {
	t.Parallel()
	s := newSite(t, "http://127.0.0.1:1", 1)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := s.nodes[0].Edit(ctx, Request{}, func(*Attempt) error { return errors.New("the edit was tried") })
	if !errors.Is(err, ErrNoQuorum) && !errors.Is(err, context.DeadlineExceeded) { // a pause of the test lets ctx end first
		t.Errorf("got %v, want %v", err, ErrNoQuorum)
	}
}

func TestAnEditDoesNotWaitForAQuorumThatIsLost(t *testing.T) {
	t.Parallel()
	n := newSite(t, "http://127.0.0.1:1", 1).nodes[0]
	n.lost.Store(true)
	n.editing <- struct{}{} // an earlier edit still waits for the store
	if _, err := n.add("a"); !errors.Is(err, ErrNoQuorum) || n.requests.Load() != 1 {
		t.Errorf("got %v after %d requests, want %v after one", err, n.requests.Load(), ErrNoQuorum)
	}

	back := newSite(t, etcdtest.Start(t), 1)
	back.nodes[0].lost.Store(true)
	back.until("an edit succeeds before the status has a quorum", func() bool { _, err := back.nodes[0].add("a"); return err == nil })
	if s := back.nodes[0].Replica.Status(); !s.Quorum || s.Lost {
		t.Errorf("the status is %+v after an edit that is newer than the probe", s)
	}
}

func TestAReinstalledNodeDoesNotDenyTheStoreOfItsPeers(t *testing.T) {
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 2)
	fresh := s.nodes[1]
	fresh.unaware.Store(true)
	fresh.local.Independent = true
	if _, err := fresh.add("a"); !errors.Is(err, api.ErrNoStore) {
		t.Errorf("a cluster with objects in files returns %v", err)
	}
	s.nodes[0].start()
	s.nodes[0].mustAdd("a")
	s.until("n1 runs the document", func() bool { return s.nodes[0].runs().Text != nil })
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := fresh.prepare(ctx, Request{}); !errors.Is(err, ErrJoining) {
		t.Errorf("got %v, want %v", err, ErrJoining)
	}
}

func TestALockExcludesOtherNodesUntilItsTrialEnds(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 2).start()
	holder, other := s.nodes[0], s.nodes[1]
	holder.mustAdd("a")
	s.agree("a")
	// The lock is taken after the other edit has read the store.
	_, err := other.Edit(t.Context(), Request{}, func(a *Attempt) error {
		if _, err := holder.Edit(t.Context(), Request{By: "ann"}, func(a *Attempt) error {
			holder.set(func(l *Local) { l.Trial = true })
			return a.Lock(t.Context(), time.Hour)
		}); err != nil {
			t.Fatal(err)
		}
		return a.Commit(t.Context(), []byte("during the trial"))
	})
	if locked, ok := errors.AsType[*LockedError](err); !ok || locked.Node != "n1" || locked.By != "ann" {
		t.Fatalf("got %v, want the lock of n1", err)
	}
	holder.set(func(l *Local) { l.Trial = false })
	s.until("the lock is released", func() bool { _, err := other.add("b"); return err == nil })
	s.agree("a", "b")
}

func TestAwaitNamesTheNodesThatLag(t *testing.T) {
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 5)
	s.nodes[2].refuses.Store(true)
	s.nodes[3].local.Independent = true
	s.start().nodes[4].stop()
	done := s.nodes[0].mustAdd("a")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var got []string
	all := s.nodes[0].Await(ctx, done.Revision)
	for _, r := range all {
		got = append(got, r.Node+" "+r.State)
	}
	want := []string{"n2 applied", "n3 rejected", "n4 independent", "n5 unreachable"}
	if !slices.Equal(got, want) || all[1].Detail != "no room" {
		t.Errorf("got %v, want %v", all, want)
	}
	if lagging := (api.ChangeResult{Nodes: all}).Lagging(); !slices.Equal(lagging, []string{"n3"}) {
		t.Errorf("%v lag, want n3", lagging)
	}
	s.nodes[2].refuses.Store(false)
	s.until("n3 has tried again", func() bool { return string(s.nodes[2].runs().Text) == " a" && s.nodes[2].State().Drift == nil })
}

func TestALargeDocumentIsStoredInPieces(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 2)
	text := make([]byte, 3<<20) // twice the limit of a request
	rand.Read(text)
	if _, err := s.nodes[0].Edit(t.Context(), Request{}, func(a *Attempt) error { return a.Commit(t.Context(), text) }); err != nil {
		t.Fatal(err)
	}
	if head, err := s.nodes[1].Head(t.Context()); err != nil || !bytes.Equal(head.Text, text) {
		t.Errorf("another node reads %d bytes, error %v", len(head.Text), err)
	}
}

func TestTheStoreKeepsABoundedHistory(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 1).start()
	n := s.nodes[0]
	n.mustAdd("old")
	s.agree("old")
	stray := n.keys.text(Entry{Revision: state.Revision{Generation: state.Generation{Counter: 5003}}, Sum: "lost"}) + "0000"
	if _, err := s.admin.Put(t.Context(), stray, "the piece of an edit that lost"); err != nil {
		t.Fatal(err)
	}
	n.set(func(l *Local) { l.Revision.Generation.Counter = 5000 - keptTexts }) // the node offers it, which skips thousands of edits
	for i := range keptTexts + 5 {
		n.mustAdd(fmt.Sprint(i))
	}
	for i := range maxDeparted {
		if _, err := s.admin.Put(t.Context(), n.keys.node(fmt.Sprint("gone-", i)), "{}"); err != nil {
			t.Fatal(err)
		}
	}
	s.until("the reports of former nodes are removed", func() bool {
		n.Await(t.Context(), n.runs().Revision)
		reports, err := n.Reports(t.Context())
		return err == nil && len(reports) == 1
	})
	for kind, want := range map[string]int64{"text": keptTexts, "log": keptTexts + 6, "request": keptTexts + 5} {
		res, err := s.admin.Get(t.Context(), string(n.keys)+kind+"/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil || res.Count != want {
			t.Errorf("%s: %v, error %v, want %d keys", kind, res, err, want)
		}
	}
	all, err := n.History(t.Context())
	if err != nil || all[0].Action != "add 54" || all[0].By != "ann" {
		t.Fatalf("the history is %v, error %v", all, err)
	}
	if text, err := n.Text(t.Context(), all[keptTexts-1]); err != nil || string(text) != " old 0 1 2 3 4 5" {
		t.Errorf("the oldest text is %q, error %v", text, err)
	}
	if _, err := n.Text(t.Context(), all[keptTexts]); !errors.Is(err, ErrNotKept) {
		t.Errorf("the text before it: %v", err)
	}
}

func inherited(counter uint64) state.Revision {
	return state.Revision{Inherited: state.Generation{Counter: counter, Node: "n9"}}
}

func TestTheDocumentOfASingleNodeBecomesRevision1(t *testing.T) {
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 3)
	s.nodes[0].local = Local{Revision: inherited(17), Text: []byte("older")}
	s.nodes[1].local = Local{Revision: inherited(18), Text: []byte("newer")}
	s.nodes[2].local = Local{Independent: true}
	s.nodes[0].start()
	s.nodes[2].start()
	s.until("n1 runs revision 1", func() bool { return s.nodes[0].runs().Revision.Generation.String() == "1@n9" })

	// n2 lives, and has not reached the store.
	v, err := s.nodes[0].read(t.Context())
	if name, _ := s.nodes[0].unheard(t.Context(), v); err != nil || name != "n2" {
		t.Errorf("an edit waits for %q, error %v, want n2", name, err)
	}
	s.nodes[1].start()
	if done := s.nodes[0].mustAdd("edit"); done.Revision.Generation.Counter != 3 {
		t.Errorf("the edit creates %s, want the revision after both documents", done.Revision.Generation)
	}
	s.nodes[2].stop()
	s.agree("newer", "edit")
	if own := s.nodes[2].runs(); own.Text != nil {
		t.Errorf("the node that uses its file runs %q", own.Text)
	}
}

func TestADocumentOfAnEarlierIncarnationDoesNotOverrideAnEdit(t *testing.T) {
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 2).start()
	s.nodes[0].mustAdd("a")
	s.agree("a")
	s.nodes[1].stop()
	s.nodes[1].set(func(l *Local) { l.Revision.Generation.Counter, l.Text = 9, []byte("edited in the old store") })
	s.wipe()
	s.nodes[0].mustAdd("b")
	s.nodes[1].start()
	s.agree("a", "b")
}

func TestReadsFailAndEditsWaitWhileANodeHasARevisionThatTheStoreHasLost(t *testing.T) {
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 2)
	restored, ahead := s.nodes[0], s.nodes[1]
	restored.start()
	lost := restored.mustAdd("a").Revision
	lost.Generation.Counter++
	ahead.set(func(l *Local) { *l = Local{Revision: lost, Text: []byte("a acknowledged")} })
	if head, err := restored.Head(t.Context()); err == nil {
		t.Errorf("the head is %q, which lacks an acknowledged edit", head.Text)
	}
	var editing sync.WaitGroup
	defer editing.Wait()
	before := restored.requests.Load()
	editing.Go(func() { _, _ = restored.add("b") })
	s.until("the edit waits or ends", func() bool {
		return restored.requests.Load() > before+20 || bytes.HasSuffix(restored.runs().Text, []byte("b"))
	})
	ahead.start()
	s.agree("a", "acknowledged", "b")
}

func TestExactlyOneNodeCreatesTheStore(t *testing.T) {
	peer := func(name string, counter uint64) Peer { return Peer{Name: name, Alive: true, Runs: inherited(counter)} }
	for name, c := range map[string]struct {
		peers []Peer
		seeds int
		want  bool
	}{
		"the only node":                   {want: true},
		"the newest document":             {peers: []Peer{peer("a", 4), {Name: "c", Alive: true}}, want: true},
		"the lowest name":                 {peers: []Peer{peer("c", 5), {Name: "a"}}, want: true},
		"a peer has a newer document":     {peers: []Peer{peer("c", 6)}},
		"a peer has a lower name":         {peers: []Peer{peer("a", 5)}},
		"a peer has not published yet":    {peers: []Peer{{Name: "c", Alive: true, Starting: true}}},
		"half of the nodes are dead":      {peers: []Peer{{Name: "c"}}},
		"the node has not met most seeds": {peers: []Peer{peer("c", 5)}, seeds: 4},
	} {
		if got := creates("b", Local{Revision: inherited(5)}, c.peers, c.seeds); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
	if creates("b", Local{}, nil, 0) {
		t.Error("a node without a document creates a store")
	}
}

func TestAnExternalStoreAcceptsTheClientCertificate(t *testing.T) {
	t.Parallel()
	ca, dir := certtest.New("ca"), t.TempDir()
	if err := errors.Join(ca.Issue(time.Hour, "lbd").Write(dir, "lbd"), os.WriteFile(dir+"/ca.pem", ca.PEM(), 0o600)); err != nil {
		t.Fatal(err)
	}
	store, err := OpenExternal(&config.StoreSettings{URL: []string{etcdtest.StartTLS(t, ca)},
		CA: dir + "/ca.pem", Cert: dir + "/lbd.pem", Key: dir + "/lbd.key"})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	s := &site{t: t}
	m := &member{site: s}
	m.Replica = New(Options{Cluster: "tls", Node: "n1", Store: store, Local: m.runs, Peers: m.peers, Apply: m.apply, Changed: func() {},
		Log: slog.New(slog.DiscardHandler)})
	m.start()
	defer m.stop()
	s.until("the status shows a quorum", func() bool { return m.Replica.Status().Quorum })
	m.mustAdd("a")
}

func TestAnEditFailsWhileALiveNodeUsesAnotherStore(t *testing.T) {
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 2)
	s.nodes[1].apart.Store(true)
	if _, err := s.nodes[0].add("a"); !errors.Is(err, ErrBusy) || !strings.Contains(err.Error(), "n2 uses another store") {
		t.Errorf("got %v", err)
	}
	s.nodes[1].dead.Store(true)
	s.nodes[0].mustAdd("a")
}
