package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
)

const seenTopic = "seen"

// appearance is how a node wants its peers to see it.
type appearance struct {
	Name  string `json:"name"`
	Life  uint64 `json:"life"` // distinguishes this process from the previous one
	Ready bool   `json:"ready"`
}

// UnawarePeers asks live peers whether they know this process and its current state, and returns the peers that say no
// or fail to reply. If this node is ready, a peer also counts as unaware unless it lists this node as a member. In a
// large cluster, only 16 random peers are asked.
func (c *Cluster) UnawarePeers(ctx context.Context) (names []string) {
	c.mu.Lock()
	request := plainJSON(appearance{c.view.self.Name, c.identity.seq >> lifeBits, c.view.ready})
	for name, p := range c.view.peers {
		if p.alive() && len(names) < smallCluster {
			names = append(names, name)
		}
	}
	c.mu.Unlock()
	var calls sync.WaitGroup
	for i, name := range names {
		calls.Go(func() {
			if _, err := c.Call(ctx, name, seenTopic, request); err == nil {
				names[i] = ""
			}
		})
	}
	calls.Wait()
	slices.Sort(names)
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

func (c *Cluster) replySeen(request []byte) ([]byte, error) {
	var a appearance
	if err := json.Unmarshal(request, &a); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.view.peers[a.Name]
	_, listed := find(c.view.current().Members, a.Name)
	if !p.alive() || c.identity.pins[a.Name].Seq>>lifeBits < a.Life || a.Ready && !(p.ready && listed) {
		return nil, errors.New("it does not see this node serve yet")
	}
	return nil, nil
}
