package app

import (
	"encoding/hex"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/cmd/internal/admin"
	"github.com/cirque-lb/lb/cmd/lbd/internal/node"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/quicid"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestConnectionIDsAreExplained(t *testing.T) {
	t.Parallel()
	secret := []byte("secret")
	s := &node.Snapshot{
		Name: "a", State: state.State{QUICSecret: secret},
		Peers:   []api.Peer{{Member: steering.Member{Name: "b"}, State: api.PeerAlive}, {Member: steering.Member{Name: "c"}, State: api.PeerDead}},
		Workers: []api.Worker{{Name: "1.0", PID: 7, QUICSockets: map[string][]uint16{"web": {4, 5}, "api": {5, 6}}}},
	}
	id := func(name string, socket uint16) string {
		id := quicid.NewKey(secret).New(quicid.Target{Node: quicid.Node(secret, name), Socket: socket})
		return hex.EncodeToString(id[:])
	}
	for text, want := range map[string]string{
		id("a", 9): "no worker has its socket", id("b", 0): "node b; the same command", id("c", 0): "node c, which does not answer",
		id("d", 0): "no known node", "01:02:03": "has 3 bytes", "xyz": "24 hexadecimal digits",
	} {
		e, err := explainQuestion(s, nil, admin.ExplainRequest{QUICID: text})
		if err != nil {
			e.Verdict = err.Error()
		}
		if !strings.Contains(e.Verdict, want) {
			t.Errorf("%s: %q, want %q", text, e.Verdict, want)
		}
	}
	e, err := explainQuestion(s, nil, admin.ExplainRequest{QUICID: id("a", 5), Listener: "web"})
	if want := []admin.QUICWorker{{Listener: "web", Name: "1.0", PID: 7, Thread: 1}}; err != nil || !slices.Equal(e.QUIC.Workers, want) {
		t.Errorf("a socket of this node: %+v, %v", e.QUIC, err)
	}
}

// The seed also changes when a node joins a cluster whose key was rotated.
func TestWorkersIssueOtherConnectionIDsAfterTheSeedChanged(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.secureHTTP3()
	supervisor := s.start()
	c := s.newClientH3()
	named := func() bool {
		if c.get() != nil {
			return false
		}
		e, err := admin.Dial(s.socket()).Explain(t.Context(), admin.ExplainRequest{QUICID: c.socket.ID()})
		return err == nil && e.QUIC != nil
	}
	s.until("the ID names this node", named)
	if err := os.Remove(filepath.Join(s.dir, "data", "seed.json")); err != nil {
		t.Fatal(err)
	}
	s.restart(supervisor)
	s.until("the ID names this node again", named)
}
