package etcdmember

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

// These limits govern restarting and replacing the local member.
const (
	maxCrashes   = 3 // consecutive crashes after which the member is replaced
	stableAfter  = 30 * time.Second
	firstRestart = 100 * time.Millisecond // restart delay; doubles with each exit
	lastRestart  = 10 * time.Second
	firstRejoin  = time.Second // delay before rejoining after a replacement; quadruples each time
	lastRejoin   = 10 * time.Minute
	listenFor    = 2 * time.Second  // how long to wait for the peers' gossip before resuming the member
	deferFor     = 10 * time.Second // how long to wait for other voters to elect a leader or restart
)

// local is the state of this node's member.
type local struct {
	process  *process // nil if none is running
	digest   string   // digest of the binary on disk
	worked   time.Time
	outdated time.Time // since when the process has been running with outdated settings

	exits, crashes, replacements int
	failure                      error // why the last process failed
	notBefore                    time.Time
}

// accept adopts r if it is newer than the saved roster.
//
// Invariant: a node deletes its member's data only if the store has committed the removal of that member, or if the
// data is an old copy.
func (m *Manager) accept(r roster) {
	old := m.saved.Roster
	if r.Version <= old.Version {
		return
	}
	m.saved.Roster = r
	if id := m.saved.Member; id != 0 {
		_, listed := r.find(id)
		// Detect a disk that was restored from an old image. A sole voter writes every roster version itself, so it
		// cannot miss one. If the saved roster names this node as the sole voter and yet a version was missed, the data
		// must be an old copy. Discard it, or the member would elect itself and fork the store.
		if restored := len(old.voters()) == 1 && old.votes(id) && r.Version > old.Version+1; restored {
			m.discard("its data is older than the store, as after the restore of a disk image")
		} else if !listed {
			m.discard("the store has removed it")
		}
	}
	_ = m.save() // if this fails, Manager.learn tries again
}

func (m *Manager) discard(why string) {
	m.stopProcess()
	m.note("store.left", "this node is no longer a member: %s", why)
	m.saved.Member = 0
	full := checkSpace(m.opts.DataDir, leaveSpace)
	m.report("remove the data of the member", removeAll(m.dir(m.saved.Store.name())))
	if m.crashes >= maxCrashes || full != nil {
		m.failure = cmp.Or(full, m.failure)
		m.notBefore = time.Now().Add(min(firstRejoin<<(2*min(m.replacements, 10)), lastRejoin))
		m.replacements++
	} else {
		m.failure, m.notBefore = nil, time.Time{}
	}
	m.exits, m.crashes = 0, 0
}

// tend adopts, starts, restarts or stops the process.
func (m *Manager) tend() {
	if m.process != nil && m.process.gone() {
		crashed := m.process.crashed
		m.stopProcess()
		m.failed(fmt.Errorf("%s exited: %s", binaryName, lastWords(m.opts.RunDir)), crashed)
	}
	if m.process == nil {
		m.process = adopt(m.opts.RunDir)
		m.worked = time.Now()
	}
	if m.saved.Member == 0 || m.stopped {
		m.stopProcess()
		return
	}
	if m.process != nil {
		m.inspect()
	}
	if m.process == nil && !time.Now().Before(m.notBefore) && m.mayResume() {
		m.resume()
	}
}

// inspect stops a process that hangs or is outdated.
func (m *Manager) inspect() {
	trimLog(m.opts.RunDir)
	if m.serving || m.noQuorum != nil || !m.saved.Roster.votes(m.saved.Member) {
		m.worked = time.Now()
	}
	if m.serving && time.Since(m.process.since) > stableAfter {
		m.exits, m.crashes, m.replacements, m.failure = 0, 0, 0, nil
	}
	switch {
	case time.Since(m.worked) > stableAfter:
		m.stopProcess()
		m.failed(fmt.Errorf("%s did not respond for %v, although the store has a quorum", binaryName, stableAfter), true)
	case m.process.tag == m.tag(m.credentials):
		m.outdated = time.Time{}
	case m.outdated.IsZero():
		m.outdated = time.Now()
	case m.mayRestart():
		m.note("store.restart", "%s gets new keys, a new address or a new binary", binaryName)
		m.stopProcess()
	}
}

// mayRestart reports whether it is this voter's turn to restart with new settings, so that voters restart one at a
// time. Restarts are necessary because etcd cannot change its trusted certificates at run time.
func (m *Manager) mayRestart() bool {
	waited := time.Since(m.outdated)
	if waited > deferFor || m.noQuorum != nil && m.noQuorum != errNotProbed {
		return true
	}
	for _, v := range m.saved.Roster.voters() {
		if r := m.nodeOf(v); v.Node != m.opts.Node && (r.Running && !r.Serving || r.Outdated && v.Node < m.opts.Node) {
			return false
		}
	}
	return true
}

func (m *Manager) failed(err error, crashed bool) {
	m.note("store.exit", "%v", err)
	m.failure, m.notBefore = err, time.Now().Add(min(firstRestart<<min(m.exits, 10), lastRestart))
	m.exits++
	if crashed {
		m.crashes++
	}
}

// mayResume reports whether the member may start now. After the supervisor has started, the member's first start is
// delayed: the node waits for its peers' rosters and, if the other voters form a majority, lets them elect a leader.
// Later restarts do not wait.
//
// The delay guards against a disk that was restored from an old image. The member would then have forgotten entries
// that it had acknowledged, and its vote could elect a leader that lacks those entries.
func (m *Manager) mayResume() bool {
	waited := time.Since(m.opened)
	if m.noQuorum == nil || m.exits > 0 || waited > deferFor {
		return true
	}
	voters := m.saved.Roster.voters()
	running := filter(voters, func(v member) bool { return v.Node != m.opts.Node && m.nodeOf(v).Running })
	silent := slices.ContainsFunc(m.opts.Cluster.Peers(), func(p api.Peer) bool {
		_, published := m.peers[p.Name]
		return !p.Self && p.State == api.PeerAlive && !published
	})
	return !m.outdated.IsZero() || m.opts.Cluster.Synced() && waited > listenFor && !silent && len(running) <= len(voters)/2
}

func (m *Manager) resume() {
	args := []string{"-mode", "resume"}
	if self, _ := m.saved.Roster.find(m.saved.Member); self.Learner && !self.Started {
		if m.noQuorum != nil {
			// The saved roster lists the member as a new learner, but the member may have become a voter since. Wait
			// for a quorum, which is needed to read the current roster.
			return
		}
		var all []string
		for _, b := range m.saved.Roster.Members {
			all = append(all, b.Node+"="+peerURL(b.Address))
		}
		args = []string{"-mode", "join", "-members", strings.Join(all, ",")}
	}
	if err := m.startProcess(m.credentials, args...); err != nil {
		m.failed(err, true)
	}
}

// invitation looks in the roster for a member that this node is supposed to run but has no data for. Typically that is
// a learner that the leader has just added.
func (m *Manager) invitation() (member, bool) {
	for _, b := range m.saved.Roster.Members {
		if b.ID != m.saved.Member && (b.Node == m.opts.Node || b.Address == m.address) {
			return b, true
		}
	}
	return member{}, false
}

// join starts the learner that the store has added for this node, with an empty data directory. That is safe only if
// the member has never run before. join relies on the roster to tell, so call it only after a probe has refreshed the
// roster.
func (m *Manager) join() {
	b, invited := m.invitation()
	if !invited || b.Started || !b.Learner || m.noQuorum != nil || m.saved.Member != 0 || m.leaving() || m.unfit() != nil {
		return
	}
	m.saved.Member = b.ID
	if err := errors.Join(emptyDir(m.dir(m.saved.Store.name())), m.save()); err != nil {
		m.saved.Member = 0
		m.failure, m.notBefore = err, time.Now().Add(stableAfter)
		return
	}
	m.note("store.join", "this node joins as a learner")
	m.resume()
}

// lost returns the ID of the member that the store must remove before this node can join again, or 0.
func (m *Manager) lost() uint64 {
	if b, invited := m.invitation(); invited && (b.Started || m.unfit() != nil) {
		return b.ID
	}
	if m.crashes >= maxCrashes {
		return m.saved.Member
	}
	return 0
}

func (m *Manager) leaving() bool {
	return m.stopping.Load() || m.opts.Draining() || m.saved.Member != 0 && checkSpace(m.opts.DataDir, leaveSpace) != nil
}

// unfit returns the reason why this node cannot start a new member, or nil.
func (m *Manager) unfit() error {
	if m.address.Port() > math.MaxUint16-peerOffset {
		return fmt.Errorf("the store needs the ports up to %d, which follow the port of cluster.bind: choose a lower port there",
			peerOffset)
	}
	if err := checkSpace(m.opts.DataDir, joinSpace); err != nil {
		return err
	}
	if time.Now().Before(m.notBefore) {
		return m.failure
	}
	_, err := findBinary(m.opts.BinaryDirs)
	return cmp.Or(err, m.saveErr)
}

// localFault returns what the operator should repair on this node.
func (m *Manager) localFault() error {
	switch {
	case m.saved.Member == 0 && m.lost() != 0 && m.noQuorum != nil:
		return errors.New("this node has lost the data of its member, and can join again only while the store has a quorum")
	case m.saved.Member == 0, checkSpace(m.opts.DataDir, leaveSpace) != nil:
		return m.unfit()
	case !m.serving:
		return m.failure
	}
	return nil
}

func (m *Manager) startProcess(c credentials, args ...string) error {
	program, err := findBinary(m.opts.BinaryDirs)
	if err != nil {
		return err
	}
	m.digest = digestOf(program)
	args = append(args, "-name", m.opts.Node, "-client", offset(m.address, clientOffset).String(),
		"-peer", offset(m.address, peerOffset).String())
	m.process, err = launch{
		program: program, runDir: m.opts.RunDir, dataDir: m.dir(c.name), tag: m.tag(c), credentials: c, args: args,
	}.start()
	m.worked, m.outdated = time.Now(), time.Time{}
	return err
}

func (m *Manager) stopProcess() {
	if m.process != nil {
		m.process.stop()
	}
	m.process, m.own, m.serving, m.leader = nil, nil, false, false
}

// tag identifies the settings and the binary with which a process runs. A new binary on disk changes the tag only when
// lbd next starts, so the member is upgraded at that time.
func (m *Manager) tag(c credentials) string {
	if m.digest == "" && m.process != nil {
		_, m.digest, _ = strings.Cut(m.process.tag, " ") // keep the running binary's digest if none is found on disk
		if program, err := findBinary(m.opts.BinaryDirs); err == nil {
			m.digest = digestOf(program)
		}
	}
	return fmt.Sprintf("%x %s", sha256.Sum256(fmt.Appendf(nil, "%s %s", c.trusted, m.address)), m.digest)
}
