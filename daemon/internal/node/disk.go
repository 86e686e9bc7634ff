package node

import (
	"errors"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// diskRetryEvery is the interval between test writes after a write has failed.
const diskRetryEvery = 5 * time.Second

// diskState tracks whether data_dir accepts writes. Owned by the loop in Node.Run.
type diskState struct {
	err    error // nil if the last write succeeded
	trying bool
	after  time.Time // when to try the next test write
}

// minFree is the minimum free space that a configuration change needs, in bytes.
const minFree = 64 << 10

// FullDisk returns a problem if the disk that holds data_dir is full, even though no write has failed yet.
func (n *Node) FullDisk() []api.Problem {
	var fs unix.Statfs_t
	if unix.Statfs(n.dataDir.Path, &fs) != nil || fs.Blocks == 0 || fs.Bavail*uint64(fs.Bsize) >= minFree ||
		slices.ContainsFunc(n.Snapshot().Problems, func(p api.Problem) bool { return p.Subject == api.SubjectDataDir }) {
		return nil
	}
	return []api.Problem{{
		Subject: api.SubjectDataDir, Text: "is on a full disk, so changes cannot be saved", Do: "free space: df " + n.dataDir.Path,
	}}
}

// unwritten records a failed write to data_dir. The status reports the failure until a later write or test write
// succeeds.
func (n *Node) unwritten(err error) {
	n.doUnlessStopped(func() { n.disk.err, n.disk.after = err, n.opts.Now().Add(diskRetryEvery) })
}

// tickDisk starts a write test, outside the loop, if the last write failed.
func (n *Node) tickDisk() {
	d := &n.disk
	if d.err == nil || d.trying || n.opts.Now().Before(d.after) {
		return
	}
	d.trying = true
	n.group.Go(func() {
		err := n.opts.State.ensureLocked()
		if err == nil {
			err = n.testDisk()
		}
		n.doUnlessStopped(func() {
			d.trying, d.after = false, n.opts.Now().Add(diskRetryEvery)
			if d.err != nil && err == nil {
				n.event(terms.Event{Kind: "data_dir.recovered", Subject: n.dataDir.Path})
			}
			d.err = err
		})
	})
}

// ensureLocked locks data_dir, if that was not possible at startup.
func (s *State) ensureLocked() error {
	if s.lock == nil {
		if err := s.lockDir(); err != nil {
			return err
		}
	}
	return s.lockErr
}

// diskHangTimeout is how long a test write may take before the disk counts as hanging.
const diskHangTimeout = 10 * time.Second

// testDisk writes a test file to data_dir. It returns datadir.ErrHanging if the write takes longer than diskHangTimeout.
func (n *Node) testDisk() error { return n.diskTests.Do(diskHangTimeout, n.dataDir.Try) }

// CheckDisk returns an error if writes to data_dir hang. The supervisor must not be replaced in that state, because an
// outgoing supervisor stops steering packets and then waits for its last writes. A hanging write would therefore stall
// the replacement. A write that fails promptly is harmless here, because it delays nothing.
func (n *Node) CheckDisk() error {
	if err := n.testDisk(); errors.Is(err, datadir.ErrHanging) {
		n.unwritten(err)
		return fail(NotReady, "check the disk, then repeat the command",
			"a write to %s has not finished after %v, so nothing was changed", n.dataDir.Path, diskHangTimeout)
	}
	return nil
}
