package node

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/sharedconfig"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// startWithoutQuorum starts a node that has saved revision 7, and whose store does not respond. Its clock stands
// still, except for passed.
func startWithoutQuorum(t *testing.T, passed *atomic.Int64) *Node {
	return startBeside(t, passed, nil)
}

// startBeside is startWithoutQuorum with a peer that has published a status.
func startBeside(t *testing.T, passed *atomic.Int64, peer *ConfigStatus) *Node {
	dir, began, d := t.TempDir(), time.Now(), &diary{}
	settings := fmt.Sprintf("node: { name: edge-1, address: 10.0.0.11, data_dir: %s }\ncluster: { bind: \"127.0.0.1:7946\" }\n", dir)
	saved := datadir.Record{Generation: Generation{Counter: 3, Node: "edge-1"}, Owner: datadir.OwnedShared, Settings: settings,
		Revision: state.Revision{Generation: Generation{Counter: 7, Node: "edge-2"}, Incarnation: 1},
		Objects:  "listeners: { web: { bind: \":8080\" } }\nroutes: [{ pool: app }]\npools: { app: { backends: [\"127.0.0.1:9001\"] } }\n"}
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	check(os.WriteFile(dir+"/lbd.yaml", []byte(settings), 0o600))
	check(datadir.Dir{Path: dir}.Commit(saved, nil))
	loaded, err := Load(Origin{File: dir + "/lbd.yaml"})
	check(err)
	silent, err := sharedconfig.OpenExternal(&config.StoreSettings{URL: []string{"http://127.0.0.1:1"}})
	check(err)
	c := newFakeCluster(d)
	if peer != nil {
		check(statusTopic.Publish(c.peer, *peer))
	}
	n, err := New(Options{State: loaded, Supervisor: newFakeSupervisor(d), Store: silent, Log: slog.New(slog.DiscardHandler),
		Cluster: weighted{c},
		Now:     func() time.Time { return began.Add(time.Duration(passed.Load())) }})
	check(err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = n.Run(ctx) })
	t.Cleanup(func() { cancel(); running.Wait(); silent.Close(); loaded.Close() })
	<-n.Serving()
	return n
}

func TestANodeWithoutAQuorumServesItsSavedRevision(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	var passed atomic.Int64
	n := startWithoutQuorum(t, &passed)
	if s := n.Snapshot(); !s.Serving || s.Ready || s.Generation.String() != "7@edge-2" {
		t.Errorf("serving %v, ready %v, generation %s; want 7@edge-2 to be loaded, and not announced yet", s.Serving, s.Ready, s.Generation)
	}
	held := &n.opts.Supervisor.(*fakeSupervisor).held
	if !held.Load() {
		t.Error("the workers accept connections before the node has asked the store")
	}
	passed.Store(int64(holdTime))
	outdated := func(p api.Problem) bool {
		return strings.Contains(p.Text, "7@edge-2 stays in use, and may be outdated")
	}
	reported := func() bool {
		s := n.Snapshot()
		return s.Ready && !held.Load() && slices.ContainsFunc(s.Problems, outdated)
	}
	if !poll.Until(time.Minute, 10*time.Millisecond, reported) {
		t.Fatalf("ready %v, problems %v", n.Snapshot().Ready, n.Snapshot().Problems)
	}
	_, err := n.config.EditBackend(t.Context(), api.BackendEdit{Action: "add", ID: backendID("app/127.0.0.1:9002")}, api.ChangeOptions{})
	if e, ok := err.(*Error); !ok || e.Kind != NoQuorum || e.Hint == "" {
		t.Errorf("an edit returns %v, want no quorum", err)
	}
	if text, err := n.config.Document(t.Context(), ""); err != nil || !text.Stale || text.Generation.String() != "7@edge-2" {
		t.Errorf("the document is %+v, error %v, want a stale 7@edge-2", text, err)
	}
	if all := n.config.History(t.Context()); len(all) != 1 || all[0].Generation.String() != "7@edge-2" {
		t.Errorf("the history is %+v", all)
	}
}

// weighted is a cluster whose members take traffic.
type weighted struct{ *fakeCluster }

func (w weighted) Peers() []api.Peer {
	all := w.fakeCluster.Peers()
	for i := range all {
		all[i].Weight = 1
	}
	return all
}

// after lets time pass, and returns the snapshot of the next iteration.
func after(t *testing.T, n *Node, passed *atomic.Int64, d time.Duration) *Snapshot {
	t.Helper()
	passed.Add(int64(d))
	if err := n.Turn(); err != nil {
		t.Fatal(err)
	}
	return n.Snapshot()
}

func TestANodeThatCannotReadTheStoreStaysOutWhileAPeerServesANewerRevision(t *testing.T) {
	t.Parallel()
	var passed atomic.Int64
	newer := ConfigStatus{Owner: datadir.OwnedShared, Newest: secureRevision(8, 8443).Revision}
	n := startBeside(t, &passed, &newer)
	if s := after(t, n, &passed, time.Hour); s.Ready || !strings.Contains(fmt.Sprint(s.Problems), "takes no traffic") {
		t.Errorf("ready %v, problems %v", s.Ready, s.Problems)
	}
	newer.Drift = &api.Drift{SharedGeneration: Generation{Counter: 9, Node: "edge-2"}}
	if err := statusTopic.Publish(n.opts.Cluster.(weighted).peer, newer); err != nil {
		t.Fatal(err)
	}
	if s := after(t, n, &passed, 0); !s.Ready {
		t.Error("no node has the shared configuration, and this one takes no traffic")
	}
}

// A named pipe stands for the disk: a write to it hangs until the test closes it.
func TestAHangingDiskLeavesTheSocketsToTheFastPath(t *testing.T) {
	t.Parallel()
	n := startWithoutQuorum(t, new(atomic.Int64))
	then := n.Snapshot().running
	then.generation, then.settings = n.config.next(then.generation), make([]byte, 1<<20)
	path := fmt.Sprintf("%s/generations/%012d@edge-1.json.new", n.dataDir.Path, then.generation.Counter)
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	var change sync.WaitGroup
	defer change.Wait()
	change.Go(func() { _, _ = n.config.switchTo(t.Context(), then, edit{}) })
	disk, err := os.Open(path) // returns when the write has begun
	if err != nil {
		t.Fatal(err)
	}
	defer disk.Close()
	if !n.sockets.TryLock() {
		t.Fatal("a failover would wait for the disk")
	}
	n.sockets.Unlock()
}

func TestANodeWaitsLongerForAStoreThatItsPeersCanRead(t *testing.T) {
	t.Parallel()
	var passed atomic.Int64
	n := startBeside(t, &passed, &ConfigStatus{Owner: datadir.OwnedShared})
	held := &n.opts.Supervisor.(*fakeSupervisor).held
	if s := after(t, n, &passed, holdTime); s.Ready || !held.Load() {
		t.Error("the node serves a configuration that may be outdated")
	}
	if s := after(t, n, &passed, storeTime); !s.Ready || held.Load() {
		t.Error("the wait has no end")
	}
}

func TestACommitLeavesTheSocketsToTheFastPath(t *testing.T) {
	t.Parallel()
	n := startWithoutQuorum(t, new(atomic.Int64))
	_, err := n.config.switchTo(t.Context(), n.Snapshot().running, edit{commit: func() error {
		if !n.sockets.TryLock() {
			return fmt.Errorf("a fail-over would wait for the store")
		}
		n.sockets.Unlock()
		return nil
	}})
	if err != nil {
		t.Error(err)
	}
}

// secureRevision returns a revision whose listener has the certificate a.pem.
func secureRevision(counter uint64, port int) sharedconfig.Document {
	var d sharedconfig.Document
	d.Revision = state.Revision{Generation: Generation{Counter: counter, Node: "edge-2"}, Incarnation: 1}
	d.Text = fmt.Appendf(nil,
		`listeners: { web: { bind: ":%d", protocol: https, tls: { certificates: { cert: a.pem, key: a.key } } } }`, port)
	return d
}

func TestAnEditOnALaggingNodeReadsTheFilesOfTheHead(t *testing.T) {
	t.Parallel()
	n := startWithoutQuorum(t, new(atomic.Int64))
	now, e := n.Snapshot().running, edit{next: func(r running) (source, error) { return r.source, nil }}
	base, err := n.config.baseOf(t.Context(), e, now, secureRevision(8, 8443))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := n.config.build(t.Context(), base, e); err == nil {
		t.Error("the edit is accepted without the certificate")
	}
	if err := certtest.SelfSigned(time.Hour, "a.example").Write(filepath.Dir(now.file), "a"); err != nil {
		t.Fatal(err)
	}
	if then, err := n.config.build(t.Context(), base, e); err != nil || !then.listed.HasFiles(then.contents) {
		t.Errorf("the workers would get %d files; error %v", len(then.contents), err)
	}
}

func TestABrokenFileStaysAProblemAfterAnEditThatReadsNoFiles(t *testing.T) {
	t.Parallel()
	n := startWithoutQuorum(t, new(atomic.Int64))
	dir := filepath.Dir(n.Snapshot().running.file)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	check(certtest.SelfSigned(time.Hour, "a.example").Write(dir, "a"))
	check(n.config.applyRevision(t.Context(), secureRevision(8, 8443)))
	check(os.WriteFile(dir+"/a.key", []byte("broken"), 0o600))
	check(n.config.reloadFiles(t.Context()))
	check(n.config.applyRevision(t.Context(), secureRevision(9, 8444)))
	var problems []string
	check(n.do(func() { problems = n.config.badFiles }))
	if len(problems) != 1 {
		t.Errorf("the problems of files are %q", problems)
	}
}

// startWithHangingDisk starts a node that cannot finish saving its drains. A named pipe stands for the disk: opening
// the pipe for a write hangs until the end of the test opens it too.
func startWithHangingDisk(t *testing.T) *Node {
	var passed atomic.Int64
	n := startWithoutQuorum(t, &passed)
	after(t, n, &passed, storeTime)
	path := filepath.Join(n.dataDir.Path, "drains.json.new")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if _, err := os.ReadFile(path); err != nil { // ends the write
			t.Error(err)
		}
		if err := n.overrideWriter.Do(time.Minute, func() error { return nil }); err != nil { // waits for the end of that write
			t.Error(err)
		}
	})
	return n
}

func TestANodeWithAHangingDiskCanBeDrained(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	n := startWithHangingDisk(t)
	err := n.DrainNode(t.Context(), "", true, api.ChangeOptions{})
	if err == nil || !strings.Contains(err.Error(), "a restart may undo it") {
		t.Errorf("got the error %v, want one that says that the drain is not saved", err)
	}
	if n.Snapshot().Overrides.DrainSince.IsZero() {
		t.Error("the node does not drain")
	}
}

func TestARestoreOnAHangingDiskAppliesAllOverrides(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	n := startWithHangingDisk(t)
	id := terms.BackendID{Pool: "app", Address: "127.0.0.1:9001"}
	err := n.RestoreOverrides(t.Context(), BackupOverrides{Backends: map[terms.BackendID]state.Admin{id: {Drain: true}}}, api.ChangeOptions{})
	if err == nil || !strings.Contains(err.Error(), "a restart may undo it") {
		t.Errorf("got the error %v, want one that says that the overrides are not saved", err)
	}
	if !n.backends.State().Backends[id].Drain {
		t.Error("the backend does not drain")
	}
}
