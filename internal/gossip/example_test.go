package gossip_test

import (
	"fmt"
	"log"

	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
)

// Two nodes share their numbers of connections. The merge rule is the sum over the live nodes.
func Example() {
	type load struct {
		Connections int `json:"connections"`
	}
	topic := gossip.Topic[load]{Spec: gossip.Spec{Name: "load"}} // a real Spec is declared in topics.go

	var network gossiptest.Network // in lbd, the transport is a *cluster.Cluster
	for name, connections := range map[string]int{"edge-1": 12, "edge-2": 30} {
		if err := topic.Publish(network.Member(name), load{connections}); err != nil {
			log.Fatal(err)
		}
	}

	total := 0
	for _, m := range topic.Read(network.Member("edge-1")) {
		if m.Alive {
			total += m.Value.Connections
		}
	}
	fmt.Println(total)
	// Output: 42
}
