package main

import (
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// Each script has a run with new processes, so that the crash of one does not hide the result of another.
func TestTheCacheFollowsTheModel(t *testing.T) {
	dir := *programs
	if dir == "" {
		dir = testenv.Install(t, "lbd", "lbctl")
	}
	for i, s := range scripts {
		t.Run(s.name, func(t *testing.T) {
			p := plan{programs: dir, seed: uint64(i + 1), operations: testenv.Amount[int64](8000, 700), nodes: 1, clients: 24,
				scripts: []script{s}, scriptEvery: testenv.Amount[int64](500, 125)}
			var out strings.Builder
			violations, err := p.execute(&out)
			t.Log("\n" + out.String())
			if err != nil || violations > 0 {
				t.Errorf("%d violations, error %v", violations, err)
			}
		})
	}
}

// The first node is upgraded twice, and its configuration names no peer.
func TestASharedCacheFollowsTheModelThroughUpgrades(t *testing.T) {
	dir := *programs
	if dir == "" {
		dir = testenv.Install(t, "lbd", "lbctl")
	}
	p := plan{programs: dir, seed: 1, operations: testenv.Amount[int64](20000, 4000), nodes: 2, clients: 24, upgrades: 3,
		scripts: scripts, scriptEvery: 2000}
	var out strings.Builder
	violations, err := p.execute(&out)
	t.Log("\n" + out.String())
	if err != nil || violations > 0 {
		t.Errorf("%d violations, error %v", violations, err)
	}
}

// startPair starts two nodes, the second of which has just joined, and returns a client of theirs and its violations.
func startPair(t *testing.T) (*client, *strings.Builder) {
	dir := *programs
	if dir == "" {
		dir = testenv.Install(t, "lbd", "lbctl")
	}
	out := new(strings.Builder)
	r := &run{plan: plan{nodes: 2}, site: newSite(2), out: out, violations: map[string]int{}}
	backends, closeBackends, err := r.site.serve()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(closeBackends)
	r.cluster, err = startCluster(dir, r.nodes, backends)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.cluster.stop)
	return &client{run: r, random: rand.New(rand.NewPCG(1, 1))}, out
}

// A node is a member before gossip has brought its peers the address of its cache. It must not serve in between.
func TestAPostReachesANodeThatHasJustJoined(t *testing.T) {
	c, out := startPair(t)
	for _, node := range []int{1, 0} {
		c.visitPages(node, func(q request) {
			c.get(q)
			other := q
			other.node = 1 - node
			c.post(other)
			c.get(q)
		})
	}
	if c.total > 0 {
		t.Errorf("%d violations:\n%s", c.total, out)
	}
}

// The moment in which a new supervisor has not met its peer yet is usually too short for random traffic. Here it lasts,
// because the supervisor of the peer is stopped.
func TestAPostReachesAPeerThatTheNewSupervisorHasNotMet(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, out := startPair(t)
	first, peer := c.cluster.nodes[0].Node(), c.cluster.nodes[1]
	c.visitPages(1, c.get)

	must(syscall.Kill(peer.Pid, syscall.SIGSTOP))
	first.Supervisor.Kill() // with its workers, so the next ones know only what their supervisor tells them, as in an upgrade
	began := time.Now()
	must(first.Start())
	defer first.Supervisor.Kill()
	must(first.AwaitReady(workers))
	c.visitPages(0, c.post)
	isMember := time.Since(began) < 10*time.Second // later, the new supervisor rightly gives up on a silent peer
	c.visitPages(1, c.get)
	if c.total > 0 && isMember {
		t.Errorf("%d violations:\n%s", c.total, out)
	}
}

// visitPages sends a node one request for each of the most popular resources whose origin has no faults.
func (c *client) visitPages(node int, send func(request)) {
	for _, page := range c.site.small[:40] {
		q := c.plain(page)
		q.node, q.protocol = node, http1
		if !page.faulty {
			send(q)
		}
	}
}

func (c *client) get(q request) { c.do(q) }
