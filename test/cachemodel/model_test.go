package main

import (
	"strings"
	"testing"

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
