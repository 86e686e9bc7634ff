package quorum

import (
	"strings"
	"testing"
)

func TestRecoverFailsWhileTheOtherVotersReportAQuorum(t *testing.T) {
	m := &Manager{saved: saved{Store: identity{ID: 1}, Member: 1}, peers: map[string]peer{}}
	m.noQuorum = errNotProbed // as behind a firewall that passes only gossip
	for i, name := range []string{"a", "b", "c"} {
		id := uint64(i + 1)
		m.saved.Roster.Members = append(m.saved.Roster.Members, member{ID: id, Node: name})
		m.peers[name] = peer{record: record{Store: m.saved.Store, Member: id, Running: true, Serving: name != "a"}, alive: true}
	}
	if err := m.mayRecover(); err == nil || !strings.Contains(err.Error(), "only this node is cut off") {
		t.Errorf("while b and c have a quorum: got %v", err)
	}
	m.peers["c"] = peer{record: m.peers["c"].record}
	if err := m.mayRecover(); err != nil {
		t.Errorf("after the death of c: got %v", err)
	}
}
