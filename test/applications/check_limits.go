package main

import (
	"fmt"
	"regexp"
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

// bursts sends 80 requests at once, and counts wrong verdicts: 10 must pass, and one more may for each 100 ms that the
// burst has begun. In addition, a node may let one request pass if it reports that the client's owner answered late, as
// happens on a busy host. See "Limits over a cluster" in docs/guides/rate-limits.md.
func (t *setup) bursts(nodes []*rig.Running) (sum result) {
	const size, burst = 80, 10
	request := func(i int) error { return get(t.client, nodes[i%len(nodes)].Addr, nil).is(200, "") }
	round(size, request) // opens the connections
	time.Sleep(refill)
	for range 5 {
		before, began := lateOwnerEvents(nodes), time.Now()
		passed := size - round(size, request).lost
		most := burst + 1 + int(time.Since(began)/(100*time.Millisecond))
		time.Sleep(refill)
		for i, after := range lateOwnerEvents(nodes) {
			if after != before[i] {
				most++
			}
		}
		wrong := max(0, burst-passed, passed-most)
		if wrong > 0 {
			fmt.Printf("%d requests of a burst passed, want %d to %d\n", passed, burst, most)
		}
		sum.add(result{wrong, size})
	}
	return sum
}

var lateOwner = regexp.MustCompile(`(?m)^lbd_filter_events_total\{.*"owner_late".*$`)

// lateOwnerEvents returns, for each node, the line of its metrics that counts the late answers of owners. The line is
// empty if the node has none, or does not answer.
func lateOwnerEvents(nodes []*rig.Running) (lines []string) {
	for _, n := range nodes {
		metrics, _ := n.Node().Metrics()
		lines = append(lines, string(lateOwner.Find(metrics)))
	}
	return lines
}
