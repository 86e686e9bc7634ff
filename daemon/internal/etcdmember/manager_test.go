package etcdmember

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestTheFourthNodeReplacesAVoterThatStopsOrStaysDown(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newStore(t, 3)
	a, d := s.nodes[0], s.add()
	s.awaitVoters("abc")
	if pid := d.pid(); pid != 0 {
		t.Errorf("the node without a vote runs process %d", pid)
	}
	if err := d.Create(t.Context()); !errors.Is(err, errExists) {
		t.Errorf("a second Create returns %v", err)
	}
	s.write(d)
	a.stop()
	if pid := a.pid(); pid != 0 {
		t.Errorf("process %d outlives the stop", pid)
	}
	s.awaitVoters("bcd")
	a.start()
	gone, _ := d.state().Roster.find(d.state().Member)
	s.await("d leads", func() bool {
		for _, h := range s.nodes[1:] {
			if own := h.view.Load().own; own != nil {
				ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
				_, err := own.MoveLeader(ctx, gone.ID)
				cancel()
				if err == nil {
					return true
				}
			}
		}
		return false
	})
	d.exit() // its member keeps leading
	s.await("a replaces d", func() bool {
		for _, h := range s.nodes[1:3] {
			must(t, h.do(t.Context(), func(context.Context) error {
				if h.lastWorked != nil {
					h.lastWorked[gone] = time.Now().Add(-replaceAfter)
				}
				return nil
			}))
		}
		return a.view.Load().voter
	})
	s.awaitVoters("abc")
	s.verify()
}

func TestConcurrentCreatesEndWithOneStore(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newSite(t, 3)
	if _, _, err := s.nodes[0].Client(); !errors.Is(err, api.ErrNoStore) {
		t.Errorf("Client returns %v before Create", err)
	}
	var creating sync.WaitGroup
	for _, h := range s.nodes {
		creating.Go(func() {
			if err := h.Create(t.Context()); err != nil && !errors.Is(err, errExists) {
				t.Error(err)
			}
			if _, _, err := h.Client(); err != nil {
				t.Errorf("Client of %s after Create: %v", h.name, err)
			}
		})
	}
	creating.Wait()
	s.awaitVoters("abc")
	for _, h := range s.nodes {
		<-h.Changed()
		s.write(h)
	}
	s.verify()
}

func TestTheOlderOfTwoStoresStaysAfterAPartition(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newSite(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	a.isolated.Store(true)
	b.isolated.Store(true)
	must(t, b.Create(t.Context()))
	must(t, a.Create(t.Context()))
	s.write(b)
	a.isolated.Store(false)
	b.isolated.Store(false)
	s.awaitIncarnation(2, a, b)
	s.awaitVoters("ab")
	s.verify()
}

func TestTheMemberIsUnprivilegedAdoptedAndRestarted(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newStore(t, 1)
	a := s.nodes[0]
	pid := a.pid()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	must(t, err)
	if text := string(status); strings.Contains(text, "Uid:\t0\t") || !strings.Contains(text, "CapEff:\t0000000000000000") {
		t.Errorf("the member has privileges:\n%s", status)
	}
	if !strings.HasPrefix(string(status), "Name:\tlbd-store\n") {
		t.Errorf("the process has another name:\n%s", status)
	}
	a.exit()
	a.start()
	s.awaitVoters("a")
	must(t, a.do(t.Context(), func(context.Context) error {
		if got := a.pid(); got != pid || !a.outdated.IsZero() {
			return fmt.Errorf("after an upgrade the member is process %d, want %d; it is outdated since %v", got, pid, a.outdated)
		}
		return nil
	}))
	replaced := func() bool {
		was, now := pid, a.pid()
		pid = cmp.Or(now, pid)
		return pid != was
	}
	a.killMember()
	s.await("another process runs after a crash", replaced)

	a.exit()
	program, err := os.ReadFile(testenv.Binary(t, binaryName))
	must(t, err)
	syscall.ForkLock.RLock() // a child of another test would keep the file open for writing
	err = os.WriteFile(filepath.Join(a.root, binaryName), append(program, 0), 0o755)
	syscall.ForkLock.RUnlock()
	must(t, err)
	a.start()
	s.await("another process runs after an upgrade of the program", replaced)

	a.exit()
	a.address = netip.MustParseAddrPort(porttest.Address(t))
	a.start()
	s.await("the roster has the new address", func() bool { return a.state().Roster.Members[0].Address == a.address })
	s.verify()
}

func TestTwoNodesKeepTheirQuorumThroughMaintenance(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newStore(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	a.draining.Store(true)
	s.awaitVoters("b")
	a.powerOff()
	s.write(b)
	a.draining.Store(false)
	a.start()
	s.awaitVoters("ab")
	b.stop()
	s.write(a)
	s.verify()
}

func TestTheLastNodeKeepsTheQuorumIfTheOthersStopAtOnce(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for name, stays := range map[string]int{"the leader stays": 0, "a follower stays": 2} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t, 3)
			s.await("each node has heard that all voters work", func() bool {
				return !slices.ContainsFunc(s.nodes, func(h *host) bool { return slices.ContainsFunc(h.currentSeats(), seat.uncertain) })
			})
			last := s.nodes[stays]
			var stopping sync.WaitGroup
			for _, h := range filter(s.nodes, func(h *host) bool { return h != last }) {
				stopping.Go(h.stop)
			}
			stopping.Wait()
			s.write(last)
			s.awaitVoters(last.name)
			s.verify()
		})
	}
}

func TestOneOfTwoVotersThatStopsJustAfterACrashGivesUpItsVote(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newStore(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	b.powerOff()
	b.start()
	b.stop()
	s.write(a)
	s.verify()
}

func TestAVoterThatReturnsDelaysNoOtherDrain(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newStore(t, 3)
	b := s.nodes[1]
	b.draining.Store(true)
	s.await("b may go", func() bool { return b.Release(t.Context()) == nil })
	key := departureKey(b.state().Member)
	// Without its lease, only b can end the announcement.
	s.try(b, func(ctx context.Context, c *clientv3.Client) error { _, err := c.Put(ctx, key, ""); return err })
	b.draining.Store(false)
	s.try(b, func(ctx context.Context, c *clientv3.Client) error {
		got, err := c.Get(ctx, key)
		if err == nil && got.Count > 0 {
			return errors.New("the departure is still announced")
		}
		return err
	})
}

func TestTheStoreReturnsAfterAllNodesHaveStopped(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "TestTheStoreSurvivesANewKeyOnAllStoppedNodes")
	for name, stop := range map[string]func(s *site){
		"one after the other": func(s *site) {
			for _, h := range s.nodes {
				s.write(h)
				h.stop()
			}
		},
		"together": func(s *site) {
			var stopping sync.WaitGroup
			for _, h := range s.nodes {
				stopping.Go(h.stop)
			}
			stopping.Wait()
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t, 3)
			stop(s)
			for _, h := range s.nodes {
				h.start()
			}
			s.awaitVoters("abc")
			s.verify()
		})
	}
}

func TestAVoterWithABadDiskJoinsAsANewMember(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for name, fault := range map[string]func(*testing.T, *host){
		"reinstalled": func(t *testing.T, h *host) { must(t, os.RemoveAll(h.dataDir())) },
		"damaged": func(t *testing.T, h *host) {
			files, _ := filepath.Glob(filepath.Join(h.dataDir(), "store", "*", "member", "snap", "db"))
			must(t, os.WriteFile(files[0], []byte(strings.Repeat("damaged ", 4096)), 0o600))
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t, 3)
			a := s.nodes[0]
			was := a.state().Member
			a.powerOff()
			s.write(s.nodes[1])
			fault(t, a)
			a.start()
			s.await("a is a new member", func() bool { now := a.state().Member; return now != 0 && now != was })
			s.awaitVoters("abc")
			s.verify()
		})
	}
}

func TestOneOfTwoVotersGivesUpItsVoteWhileItsDiskIsFull(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newSite(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	b.mountSmallDisk()
	must(t, a.Create(t.Context()))
	s.awaitVoters("ab")
	s.write(b)
	must(t, unix.Mount("", b.dataDir(), "", unix.MS_REMOUNT, fmt.Sprint("size=", 3*leaveSpace/2)))
	s.awaitVoters("a")
	s.write(b)
	s.await("the status names the disk", func() bool { return strings.Contains(b.Status().Local, "free disk space") })
	must(t, unix.Mount("", b.dataDir(), "", unix.MS_REMOUNT, fmt.Sprint("size=", 2*joinSpace)))
	s.awaitVoters("ab")
	s.verify()
}

func TestADiskThatFillsSuddenlyLosesNothing(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "TestOneOfTwoVotersGivesUpItsVoteWhileItsDiskIsFull")
	for _, voters := range []string{"a", "ab", "abc"} {
		t.Run(voters, func(t *testing.T) {
			s := newSite(t, len(voters))
			a, last := s.nodes[0], s.nodes[len(voters)-1]
			a.mountSmallDisk()
			must(t, a.Create(t.Context()))
			s.awaitVoters(voters)
			s.write(a)
			// The pause keeps the manager from giving up the vote before the member has failed.
			must(t, a.do(t.Context(), func(ctx context.Context) error {
				a.fillDisk()
				poll.Until(patience, time.Millisecond, func() bool {
					ctx, cancel := context.WithTimeout(ctx, probeTimeout)
					defer cancel()
					_, _ = a.own.Put(ctx, "/large", strings.Repeat("x", 1<<20)) // until the preallocated space is used
					return a.process.gone()
				})
				if text := lastWords(a.runDir()); !strings.Contains(text, "no space left") {
					return fmt.Errorf("the member has not failed for lack of space: %s", text)
				}
				return nil
			}))
			s.await("the status names the disk", func() bool { return strings.Contains(a.Status().Local, "free disk space") })
			if len(voters) == 3 {
				s.write(last)
			}
			s.await("the member has restarted or failed to", func() (done bool) {
				a.fillDisk()
				must(t, a.do(t.Context(), func(context.Context) error {
					done = a.serving || a.exits >= maxCrashes || a.saved.Member == 0
					return nil
				}))
				return done
			})
			must(t, os.Remove(filepath.Join(a.dataDir(), "filler")))
			s.awaitVoters(voters)
			s.write(a)
			s.verify()
		})
	}
}

func TestAnImageFromTheTimeOfASingleVoterDoesNotForkTheStore(t *testing.T) {
	testenv.NeedThorough(t, "TestAVoterWithABadDiskJoinsAsANewMember")
	s := newSite(t, 3)
	a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
	b.exit()
	c.exit()
	must(t, a.Create(t.Context()))
	was := a.state().Member
	a.powerOff()
	restore := a.image()
	for _, h := range s.nodes {
		h.start()
	}
	s.awaitVoters("abc")
	s.write(a)
	a.powerOff()
	restore()
	a.start()
	s.await("a is a new member", func() bool { now := a.state().Member; return now != 0 && now != was })
	s.awaitVoters("abc")
	s.verify()
}

func TestRecoverStartsAStoreThatTheOldOneNeverOverrides(t *testing.T) {
	testenv.NeedThorough(t, "TestRecoverUsesTheNewestIntactBackupIfTheDataIsLost")
	s := newStore(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	s.verify()
	a.powerOff()
	s.await("b has no quorum", func() bool { return !b.Status().Quorum })
	source, err := b.Recover(t.Context())
	if err != nil || !strings.Contains(source, "voter") {
		t.Fatalf("Recover returns %q, %v", source, err)
	}
	s.write(b)
	a.start()
	s.awaitIncarnation(2, a, b)
	s.awaitVoters("ab")
	s.verify()
}

func TestRecoverUsesTheNewestIntactBackupIfTheDataIsLost(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newStore(t, 1)
	a := s.nodes[0]
	for range backupPage {
		s.write(a)
	}
	s.try(a, func(ctx context.Context, c *clientv3.Client) error { return a.backUp(ctx, c, &upkeep{}) })
	if len(a.backups()) == 0 {
		t.Fatal("there is no backup")
	}
	s.try(a, func(ctx context.Context, c *clientv3.Client) error { // that one may be older than the last key
		return writeBackup(ctx, c, filepath.Join(a.dir("backups"), "99980101T000000Z.json.gz"))
	})
	must(t, os.WriteFile(filepath.Join(a.dir("backups"), "99990101T000000Z.json.gz"), []byte("damaged"), 0o600))
	data := a.dir(a.state().Store.name())
	a.powerOff()
	must(t, os.RemoveAll(filepath.Join(data, "member", "wal")))
	a.start()
	s.await("the status names the damage", func() bool { return strings.Contains(a.Status().Local, "member's log is missing") })
	source, err := a.Recover(t.Context())
	if err != nil || !strings.Contains(source, "backup") {
		t.Fatalf("Recover returns %q, %v", source, err)
	}
	s.verify()
}

func TestTheStoreFollowsARotationOfTheClusterKey(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newStore(t, 2)
	a := s.nodes[0]
	retired, err := newCredentials(a.state().Store, a.gossip.StoreSecrets())
	must(t, err)
	old, fresh := s.keys[0], cluster.NewKey()
	for _, keys := range [][]cluster.Key{{old, fresh}, {fresh, old}, {fresh}} {
		for _, h := range s.nodes {
			must(t, h.gossip.SetKeys(keys))
		}
	}
	current, err := newCredentials(a.state().Store, a.gossip.StoreSecrets())
	must(t, err)
	accepts := func(c credentials) bool {
		c.trusted = current.trusted
		client, err := c.dial(clientURL(a.address))
		must(t, err)
		defer client.Close()
		_, err = readRoster(t.Context(), client)
		return err == nil
	}
	s.await("a accepts only the new key", func() bool { return accepts(current) && !accepts(retired) && accepts(current) })
	s.verify()
}

func TestUpkeepReturnsTheSpaceOfOldRevisions(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newStore(t, 1)
	a := s.nodes[0]
	const small = 1 << 20
	for range 8 {
		s.try(a, func(ctx context.Context, c *clientv3.Client) error {
			_, err := c.Put(ctx, "/large", strings.Repeat("x", small/2))
			return err
		})
	}
	size := func() int64 {
		status, err := statusOf(t.Context(), a.view.Load().own)
		if err != nil {
			return small
		}
		return status.DbSize
	}
	s.await("the database is large", func() bool { return size() > small })
	var u upkeep
	s.await("the database is small", func() bool { return u.shrink(t.Context(), a.view.Load().own, small) == nil && size() < small })
	s.verify()
}

func TestTheErrorOfAMissingProgramNamesTheFix(t *testing.T) {
	t.Setenv("PATH", "")
	dir := t.TempDir()
	if _, err := findBinary([]string{dir}); err == nil || !strings.Contains(err.Error(), "make build") {
		t.Errorf("got %v", err)
	}
	must(t, os.WriteFile(filepath.Join(dir, binaryName), nil, 0o755))
	if path, err := findBinary([]string{dir}); filepath.Dir(path) != dir {
		t.Errorf("got %q, %v", path, err)
	}
}

func TestAQuorumIsLostUnlessAVoterHasJustStarted(t *testing.T) {
	now := time.Now()
	long := now.Add(-time.Hour)
	alive := func(name string, since time.Time) api.Peer {
		return api.Peer{Member: steering.Member{Name: name}, State: api.PeerAlive, Since: since}
	}
	a, b := alive("a", long), alive("b", long)
	for name, c := range map[string]struct {
		peers           []api.Peer
		opened, started time.Time
		want            bool
	}{
		"most voters are dead": {[]api.Peer{a, {Member: steering.Member{Name: "b"}, State: api.PeerDead}, alive("d", long)},
			long, now, true},
		"only gossip reaches them":    {[]api.Peer{a, b, alive("d", now)}, long, long, true},
		"a partition has just healed": {[]api.Peer{a, alive("b", now)}, long, long, false},
		"a member has just started":   {[]api.Peer{a, b}, long, now, false},
		"lbd has just started":        {[]api.Peer{a}, now, now, false},
	} {
		v := view{opened: c.opened, started: c.started}
		v.status.Members = []api.StoreMember{{Node: "a"}, {Node: "b"}, {Node: "c"}, {Node: "d", Learner: true}}
		if got := v.lostQuorum(c.peers, now); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestTheStatusCountsTheVotersThatAreMissingForLong(t *testing.T) {
	m := &Manager{complete: time.Now().Add(-replaceAfter), saved: saved{Roster: roster{Members: []member{{ID: 1}, {ID: 2, Learner: true}}}},
		peers: map[string]peer{"a": {alive: true}, "b": {alive: true}, "c": {alive: true}, "d": {alive: true}}}
	if got := m.missingVoters(); got != 2 {
		t.Errorf("%d voters are missing among four nodes, want 2", got)
	}
	live := m.peers
	m.peers = map[string]peer{"a": {alive: true}, "b": {alive: true, record: record{Leaving: true}}, "c": {}}
	if got := m.missingVoters(); got != 0 {
		t.Errorf("%d voters are missing during maintenance", got)
	}
	m.peers = live
	if m.missingVoters() != 0 {
		t.Error("nodes that have just returned are missing")
	}
}
