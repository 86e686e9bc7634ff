package daemon

import (
	"encoding/json"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/announce/bgp"
)

// An upgrade or a restart of the supervisor must not end the sessions with routers, because these
// would send the traffic to other nodes. The next binary gets the connections with their state:
// after an upgrade in the handover, and after `systemctl restart` from systemd and from a file.

// connections returns the descriptors of the sessions.
func (h *handover) connections() (fds []int) {
	for _, s := range h.Sessions {
		if s.Socket > 0 {
			fds = append(fds, s.Socket)
		}
	}
	return fds
}

// resumeSessions continues the sessions of the previous binary.
func (d *daemon) resumeSessions() {
	if d.handover != nil {
		d.speaker.Resume(d.config.Announce.BGP, d.handover.Sessions)
		d.handover.Sessions = nil
	}
	d.speaker.Resume(d.config.Announce.BGP, d.storedSessions)
	d.storedSessions = nil
}

// endSessions ends the sessions with routers. If the previous binary can return, it gets
// them back.
func (d *daemon) endSessions() {
	switch {
	case d.speaker == nil: // it was not opened
	case d.handover.revocable():
		d.handover.Sessions = append(d.handover.Sessions, d.speaker.HandOver()...)
	case d.workersStay:
		d.storeSessions(d.speaker.HandOver())
	default:
		d.speaker.Close()
	}
}

// sessionsFile has the state of the sessions during a restart.
func (d *daemon) sessionsFile() string {
	return filepath.Join(d.config.Node.RunDir, "sessions.json")
}

// storeSessions lets systemd store the connections during a restart. If that fails, they close,
// and the next supervisor connects again.
func (d *daemon) storeSessions(all []bgp.Handover) {
	text, err := json.Marshal(all)
	if err == nil {
		err = os.WriteFile(d.sessionsFile(), text, 0o600)
	}
	for _, s := range all {
		if s.Socket <= 0 {
			continue
		}
		if err == nil {
			err = notify("FDSTORE=1\nFDPOLL=0\nFDNAME="+storedName("bgp", s.Peer.String()), s.Socket)
		}
		unix.Close(s.Socket)
	}
	if err != nil {
		d.log.Warn("the sessions with routers end during the restart", "err", err)
	}
}

// takeSessions returns the sessions that storeSessions has stored. The file is used once, because
// its state is older than a later connection.
func (d *daemon) takeSessions() (all []bgp.Handover) {
	text, err := os.ReadFile(d.sessionsFile())
	if err != nil {
		return nil // no restart
	}
	_ = os.Remove(d.sessionsFile())
	if json.Unmarshal(text, &all) != nil {
		return nil // of another version
	}
	for i := range all {
		name := storedName("bgp", all[i].Peer.String())
		all[i].Socket = d.storedSockets[name] // 0: systemd has not stored it
		if all[i].Socket > 0 {
			delete(d.storedSockets, name)
			_ = notify("FDSTOREREMOVE=1\nFDNAME=" + name)
		}
	}
	return all
}
