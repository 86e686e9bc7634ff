package node

import (
	"time"

	"github.com/cirque-lb/lb"
)

// diskAgain is the interval of write tests after a failed write.
const diskAgain = 5 * time.Second

// diskState is the state of data_dir as the loop knows it. Owned by run.
type diskState struct {
	err    error // error of the last failed write; nil: it succeeded
	trying bool
	after  time.Time // time of the next test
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
