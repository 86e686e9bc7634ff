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

// UnawarePeers returns the live peers that have an outdated view of this node. It asks up to 16 random peers. Each must
// confirm that it knows this process and its current state. If this node is ready, the peer must also list it as a
// member. A peer that does not reply counts as unaware.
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
