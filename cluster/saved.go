package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/atomicfile"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/steering"
)

// saved is the content of the state file. Without saved epochs, nodes that restart together would lose the epochs that
// their connections depend on. Without saved peers, a new supervisor would tell its workers that there are no other
// nodes, and the workers would stop invalidating those nodes' caches.
type saved struct {
	Cluster string `json:"cluster"`
	list
	Peers  []savedPeer `json:"peers,omitempty"`
	Signed []string    `json:"signed,omitempty"` // the records of savedTopics
}

// savedTopics lists the topics whose records are saved, because those records decide where traffic goes. The records
// are small and rarely change.
var savedTopics = []string{gossip.VIPs.Name, gossip.Neighbours.Name, gossip.PeerAddress.Name}

// savedPeer is a peer's entry in the state file. Only peers that are serving traffic are saved.
type savedPeer struct {
	Member  steering.Member `json:"member"`
	Gossip  netip.AddrPort  `json:"gossip"`
	State   api.PeerState   `json:"state"`
	Ready   bool            `json:"ready"`
	Watched bool            `json:"watched"`
}

func (p peer) saved() savedPeer { return savedPeer{p.Member, p.gossip, p.state, p.ready, p.watched} }

// load reads the state file, and returns the records in it. An unusable file is logged and ignored, because peers have
// the same information.
func (c *Cluster) load() (records []string) {
	if c.options.StateFile == "" {
		return nil
	}
	s, err := readSaved(c.options.StateFile, c.options.Name)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			c.options.Log.Warn("ignoring the saved epochs", "file", c.options.StateFile, "error", err)
		}
		return nil
	}
	v := c.view
	v.seed, v.seedAgreed = [16]byte(s.Seed), true
	v.merge(s.Epochs)
	for _, p := range s.Peers {
		e := evidence{reported: api.PeerAlive, watched: p.Watched && c.options.Heartbeats != nil}
		if p.State != api.PeerAlive {
			e.reported = api.PeerDead
		}
		if p.Member.Name != v.self.Name {
			v.updatePeer(peer{
				Member: p.Member, gossip: p.Gossip, ready: p.Ready, state: e.verdict(), since: c.opened, evidence: e, recalled: true,
			})
		}
	}
	return s.Signed
}

func readSaved(file, cluster string) (s saved, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return s, err
	}
	if err := json.Unmarshal(text, &s); err != nil {
		return s, err
	}
	if s.Cluster != cluster {
		return s, fmt.Errorf("they belong to cluster %q", s.Cluster)
	}
	s.list, err = decodeList(text)
	return s, err
}

// restoreRecords loads the saved records. It publishes this node's own records again, so that peers see no gap. The
// caller holds mu.
func (c *Cluster) restoreRecords(records []string) {
	for _, text := range records {
		r, err := parseRecord([]byte(text))
		switch {
		case err != nil:
			c.options.Log.Warn("ignoring a saved record", "file", c.options.StateFile, "error", err)
		case r.Member == c.view.self.Name:
			c.sign(r)
		case r.Seq > c.records[r.Member][r.Name].Seq:
			c.keep(r)
		}
	}
}

// reportUnmet marks saved peers as dead if the first dials did not reach them. memberlist cannot do this, because it
// never reports a node that it has not met.
func (c *Cluster) reportUnmet() {
	c.update(func(v *view) {
		for _, p := range v.peers {
			if p.recalled && p.reported == api.PeerAlive {
				p.evidence = p.afterReport(api.PeerDead)
				c.setPeerLocked(p)
			}
		}
	})
}

// state returns the content of the state file. A node that is leaving saves no peers, because no workers will need
// them.
func (c *Cluster) state() saved {
	s := saved{Cluster: c.options.Name, list: c.list()}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.view.leaving {
		return s
	}
	names := []string{c.view.self.Name}
	for name, p := range c.view.peers {
		if p.state.Serves() {
			s.Peers, names = append(s.Peers, p.saved()), append(names, name)
		}
	}
	for _, name := range names {
		for _, topic := range savedTopics {
			if r := c.records[name][topic]; r.Body != nil {
				s.Signed = append(s.Signed, string(r.raw))
			}
		}
	}
	return s
}

func (c *Cluster) saveState() {
	if c.options.StateFile == "" {
		return
	}
	s := c.state()
	if !s.SeedAgreed {
		return
	}
	if err := atomicfile.Write(c.options.StateFile, plainJSON(s), 0o600); err != nil { // the seed is a secret
		c.options.Log.Error("cannot save the epochs", "file", c.options.StateFile, "error", err)
	}
}

// savePause is the pause after each write, so that changes in quick succession are saved together.
const savePause = 20 * time.Millisecond

// runSave calls save after each signal on unsaved, until ctx ends. Each file has its own goroutine, so that a hanging
// disk delays nothing else.
func runSave(ctx context.Context, unsaved <-chan struct{}, save func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-unsaved:
			save()
			time.Sleep(savePause)
		}
	}
}
