package node

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
)

func TestADifferenceBetweenNodesIsAProblemWhenNoDeployMakesProgress(t *testing.T) {
	t.Parallel()
	var passed atomic.Int64
	n := startWithoutQuorum(t, &passed)
	for _, step := range []struct {
		protect string // what the peer reports for the protect section
		after   time.Duration
		want    string
	}{
		{"", 0, ""},
		{"", time.Hour, ""},
		{"1", 0, "note"},
		{"1", deployTime - time.Second, "note"},
		{"2", 0, "note"},
		{"2", deployTime - time.Second, "note"},
		{"2", time.Second, "problem"},
		{"", 0, ""},
	} {
		peer := ConfigStatus{Owner: datadir.OwnedShared, Parts: map[string]string{sourcePart: "shared", "protect": step.protect}}
		if err := statusTopic.Publish(n.opts.Cluster.(weighted).peer, peer); err != nil {
			t.Fatal(err)
		}
		s, got := after(t, n, &passed, step.after), ""
		for kind, lines := range map[string]any{"note": s.Notes, "problem": s.Problems} {
			if strings.Contains(fmt.Sprint(lines), "of edge-2 differs from that of this node in protect") {
				got += kind
			}
		}
		if got != step.want {
			t.Errorf("%+v: got %q", step, got)
		}
	}
}
