package daemon

import (
	"flag"
	"net/http"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var purgedObjects = flag.Int("purge.objects", 200, "objects on each node for TestAPurgeReachesFiveNodes")

// One node purges what five have stored. All are complete when the purge returns, except for a node that
// is away: its clients get the old objects until it is back. -purge.objects=100000 measures more.
func TestAPurgeReachesFiveNodes(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "TestAPurgeReachesTheDiskOfANodeThatWasDown")
	objects, samples := *purgedObjects, 20
	c := (&cacheCluster{t: t, size: 100, memory: 128}).start(5)
	all := []int{0, 1, 2, 3, 4}
	fetched := func(nodes []int, objects int) int64 {
		t.Helper()
		before := c.fetches.Load()
		c.visit(nodes, objects)
		return c.fetches.Load() - before
	}
	// purge checks that the nodes that report the end of the purge have no object any more.
	purge := func() (done []int) {
		t.Helper()
		began := time.Now()
		result, err := admin.Dial(c.nodes[0].socket()).PurgeCache(t.Context(), api.CachePurge{Tag: "catalogue"})
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("purge of %d objects on each node: %v", objects, time.Since(began))
		for _, n := range result.Nodes {
			if n.State == api.PurgeDone { // a busy node may respond later
				done = append(done, int(n.Node[len("edge-")]-'1'))
			}
		}
		if n := fetched(done, samples); len(done) == 0 || n != int64(len(done)*samples) {
			t.Errorf("%d of %d purged objects were requested from the backend: %+v", n, len(done)*samples, result.Nodes)
		}
		return done
	}
	c.visit(all, objects)
	if n := fetched(all, samples); n != 0 {
		t.Fatalf("%d of %d objects are not stored", n, 5*samples)
	}
	purge()

	c.visit(all, objects)
	away := c.nodes[4]
	supervisor := away.supervisors()[0]
	if err := poll.Stop(supervisor); err != nil {
		t.Fatal(err)
	}
	if done := purge(); slices.Contains(done, 4) {
		t.Error("the node that is away has executed the purge")
	}
	syscall.Kill(supervisor, syscall.SIGCONT)
	began := time.Now()
	away.until("the node that was away purges its objects", func() bool { return fetched(all[4:], 1) == 1 })
	t.Logf("the node that was away purged them after %v", time.Since(began))
}

// A node has an object on its disk and is down while another one purges it. When the node is back, the
// object must not come back from the disk.
func TestAPurgeReachesTheDiskOfANodeThatWasDown(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	c := (&cacheCluster{t: t, size: 1000, disk: ", disk: [{ file: %s/disk, size: 256MiB }]"}).start(2)
	get := func(object int) (fetches int64) {
		t.Helper()
		before := c.fetches.Load()
		if err := c.get(http.DefaultClient, 1, object); err != nil {
			t.Fatal(err)
		}
		return c.fetches.Load() - before
	}
	const purged, kept = 1, 2
	for range 3 { // objects that were requested again go to the disk
		get(purged)
		get(kept)
	}
	down := c.nodes[1]
	restart := func(while func()) {
		t.Helper()
		for _, pid := range down.supervisors() {
			syscall.Kill(pid, syscall.SIGTERM)
		}
		down.until("lbd has ended", func() bool { return len(down.supervisors()) == 0 })
		down.killWorkers()
		while()
		down.start()
		c.agree(2)
	}
	down.until("the objects come back from the disk", func() bool {
		time.Sleep(time.Second) // the copies are written in batches
		restart(func() {})
		return get(purged)+get(kept) == 0
	})
	restart(func() {
		done, err := admin.Dial(c.nodes[0].socket()).PurgeCache(t.Context(), api.CachePurge{URL: "http://shop.example/1"})
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%+v", done)
	})
	down.until("the purged object is requested from the backend", func() bool { return get(purged) == 1 })
	if n := get(kept); n != 0 {
		t.Errorf("the other object was requested from the backend %d times", n)
	}
}
