package daemon

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// Half of the connections of the first node are in rows that the second one takes over.
func TestConnectionsOutlastTheirEpochAndTheDrainTimeout(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "the tests of epochs in the packages l4 and node")
	r := newVIPRack(t, 2)
	holder, other := r.hosts[0], r.hosts[1]
	drain := func(on bool) {
		if err := other.api().DrainNode(t.Context(), admin.DrainRequest{Drain: on}, api.ChangeOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	holder.shortenDrain(time.Second)
	drain(true)
	r.until("the second node has no weight", func() string {
		nodes := holder.status().Nodes
		if slices.ContainsFunc(nodes, func(n admin.Node) bool { return n.Name == other.name && n.Weight > 0 }) {
			return fmt.Sprint(nodes)
		}
		return ""
	})
	open := r.open(30)
	epoch, _, _ := strings.Cut(holder.status().Fastpath.Epoch, "@")
	drain(false)
	r.until("the nodes forget the epoch of the connections", func() string {
		for _, h := range r.hosts {
			if !slices.Contains(h.eventKinds(epoch), "epoch.removed") {
				return h.name + " has it"
			}
		}
		return ""
	})
	r.alive("without their epoch", open)
	for _, h := range r.hosts {
		h.daemon = h.restart(h.daemon)
		r.alive("after the restart of "+h.name, open)
	}
}
