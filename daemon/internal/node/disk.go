package node

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
)

// diskAgain is the interval of write tests after a failed write.
const diskAgain = 5 * time.Second

// diskState is the state of data_dir as the loop knows it. Owned by run.
type diskState struct {
	err    error // error of the last failed write; nil: it succeeded
	trying bool
	after  time.Time // time of the next test
}

// minFree is the space that a change of the configuration needs at least, in bytes.
const minFree = 64 << 10

// FullDisk returns a problem if data_dir has no space, before a write has failed.
func (n *Node) FullDisk() []api.Problem {
	var fs unix.Statfs_t
	if unix.Statfs(n.dataDir.Path, &fs) != nil || fs.Blocks == 0 || fs.Bavail*uint64(fs.Bsize) >= minFree ||
		slices.ContainsFunc(n.Snapshot().Problems, func(p api.Problem) bool { return p.Subject == "data_dir" }) {
		return nil
	}
	return []api.Problem{{Subject: "data_dir", Text: "is on a full disk, so changes cannot be saved", Do: "free space: df " + n.dataDir.Path}}
}

// unwritten records an error of data_dir. The status reports it until a write or a test
// succeeds.
func (n *Node) unwritten(err error) {
	n.doUnlessStopped(func() { n.disk.err, n.disk.after = err, n.o.Now().Add(diskAgain) })
}

// tickDisk starts a write test, outside the loop, if the last write failed.
func (n *Node) tickDisk() {
	d := &n.disk
	if d.err == nil || d.trying || n.o.Now().Before(d.after) {
		return
	}
	d.trying = true
	n.group.Go(func() {
		err := n.o.State.writable()
		n.doUnlessStopped(func() {
			d.trying, d.after = false, n.o.Now().Add(diskAgain)
			if d.err != nil && err == nil {
				n.event(lb.Event{Kind: "data_dir.recovered", Subject: n.dataDir.Path})
			}
			d.err = err
		})
	})
}

// writable tests whether data_dir accepts writes, and locks it if the start could not.
func (s *State) writable() error {
	if s.lock == nil {
		if err := s.lockDir(); err != nil {
			return err
		}
	}
	if s.unlocked != nil {
		return s.unlocked
	}
	return s.dir.Try()
}

// diskPatience is how long a test write may take before the disk counts as hanging.
const diskPatience = 10 * time.Second

// CheckDisk returns an error if data_dir hangs. A supervisor must not be replaced then, because it stops steering
// before it waits for its last writes. A write that fails delays nothing.
func (n *Node) CheckDisk() error {
	hangs := fail(NotReady, "check the disk, then repeat the command", "a write to %s has not ended after %v, so nothing was changed", n.dataDir.Path, diskPatience)
	for end := time.Now().Add(diskPatience); !n.diskTests.TryLock(); time.Sleep(diskPatience / 100) {
		if time.Now().After(end) {
			return hangs
		}
	}
	written := make(chan struct{})
	go func() {
		defer n.diskTests.Unlock()
		_ = n.dataDir.Try() // only the time matters
		close(written)
	}()
	select {
	case <-written:
		return nil
	case <-time.After(diskPatience):
		return hangs
	}
}
