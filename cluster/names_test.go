package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestUnusedNamesMakeRoomForNewOnes(t *testing.T) {
	n := newNetwork(t)
	a := n.start("a")
	a.mu.Lock()
	for i := range maxMembers {
		name := fmt.Sprintf("host-%d", i)
		a.identity.pins[name] = pin{Key: make([]byte, 32)}
		a.records[name] = map[string]record{"part": {Member: name, Name: "part", Seq: 1, Body: []byte("x")}}
	}
	a.view.peers["host-7"] = peer{Member: steering.Member{Name: "host-7"}, state: api.PeerAlive, since: time.Now().Add(-time.Hour)}
	a.mu.Unlock()
	n.start("b")
	n.eventually("b", func(c *Cluster) bool { return peerState(c, "b") == api.PeerAlive }, "a")
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.identity.pins) > maxMembers || len(a.records) > maxMembers+2 {
		t.Errorf("%d names and what %d said", len(a.identity.pins), len(a.records))
	}
	if _, there := a.identity.pins["host-7"]; !there {
		t.Error("the name of one that is here was forgotten")
	}
}

func TestBothKeysMayBeReplacedAtOnce(t *testing.T) {
	n := newNetwork(t)
	n.keys = []Key{{1}, {2}}
	a := n.start("a")
	if err := a.SetKeys([]Key{{3}, {4}}); err != nil {
		t.Fatal(err)
	}
	if ring := a.gossip.keyring.GetKeys(); len(ring) != 2 {
		t.Errorf("%d keys open gossip, want 2", len(ring))
	}
}
