package main

import (
	"fmt"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

var limits = check{
	name: "10 requests/s over 3 nodes",
	rows: []string{"verdicts in 5 bursts to one node", "verdicts in 5 bursts to all nodes", "permitted requests after a node has stopped"},
	config: `
  - { filters: [rate_limit: { per_second: 10, burst: 10, over: cluster }], pool: app }
pools: { app: { backends: ["{origin}"] } }`,
	run: runLimits,
}

func runLimits(t *setup) ([]result, error) {
	if err := t.start(3, addressOf(t.backend("")), ""); err != nil {
		return nil, err
	}
	results := []result{t.bursts(t.nodes[:1]), t.bursts(t.nodes), {}}
	time.Sleep(refill)
	t.nodes[2].Kill()
	// Each client has its own limit, so the stopped node counted for about a third of them.
	results[2] = round(visitors, func(user int) error {
		c := clientAt(fmt.Sprint("127.0.1.", user+1))
		defer c.CloseIdleConnections()
		return get(c, t.nodes[user%2].Addr, nil).is(200, "")
	})
	return results, nil
}

const refill = 2 * time.Second

// bursts sends 80 requests at once, and counts wrong verdicts: 10 must pass, and one more may for
// each 100 ms that the burst has begun.
func (t *setup) bursts(nodes []*rig.Running) (sum result) {
	const size, burst = 80, 10
	request := func(i int) error { return get(t.client, nodes[i%len(nodes)].Addr, nil).is(200, "") }
	round(size, request) // opens the connections
	for range 5 {
		time.Sleep(refill)
		began := time.Now()
		passed := size - round(size, request).lost
		most := burst + 1 + int(time.Since(began)/(100*time.Millisecond))
		sum.add(result{max(0, burst-passed, passed-most), size})
	}
	return sum
}
