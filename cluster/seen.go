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
	Life  uint64 `json:"life"` // tells this process from the previous one
	Ready bool   `json:"ready"`
}

// UnawarePeers asks live peers whether they see this process as it sees itself, and returns those that do not, or do not
// reply. For a ready node, that includes being a member. A large cluster is represented by 16 random peers.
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
