package daemon

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// cacheCluster is some lbd on loopback addresses of their own, and the backend that they cache.
type cacheCluster struct {
	t       *testing.T
	network string // the first three bytes of the addresses
	key     cluster.Key
	share   bool
	nodes   []*site
	backend *httptest.Server
	fetches atomic.Int64
	size    int    // object size in bytes
	memory  int    // MiB per node; 0: 32
	disk    string // more keys of the section cache; %s is the directory of the node
	filters string // the route's filters; "" means cache
	target  string // the route's target; "" means the pool app
	pools   string // more pools, each after a comma
}

func newCacheCluster(t *testing.T, nodes, size int, share bool) *cacheCluster {
	t.Helper()
	return (&cacheCluster{t: t, share: share, size: size}).start(nodes)
}

func (c *cacheCluster) start(nodes int) *cacheCluster {
	c.t.Helper()
	c.network, c.key = fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), rand.IntN(250)), cluster.NewKey()
	c.backend = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c.fetches.Add(1)
		w.Header().Set("Cache-Control", "max-age=3600")
		w.Header().Set("Cache-Tag", "catalogue")
		w.Header().Set("Etag", fmt.Sprintf("%q", r.URL.Path))
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(c.object(r.URL.Path)))
	}))
	c.t.Cleanup(c.backend.Close)
	var waits []func()
	for i := range nodes {
		s := c.newNode(i)
		_, awaitReady := s.launch()
		c.nodes, waits = append(c.nodes, s), append(waits, awaitReady)
	}
	for _, awaitReady := range waits {
		awaitReady()
	}
	c.agree(nodes)
	if c.share {
		c.awaitOwners()
	}
	return c
}

// awaitOwners waits until the nodes fetch new objects once for all.
func (c *cacheCluster) awaitOwners() {
	c.t.Helper()
	next := 1 << 20
	c.nodes[0].until("the nodes share the cache", func() bool {
		const probes = 20
		next += probes
		return c.countFetches(next, probes) <= probes+probes/4 // a busy owner may be late
	})
	c.fetches.Store(0)
}

// countFetches requests n objects, beginning with number first, from one node after another. It returns how many requests
// the backend got meanwhile.
func (c *cacheCluster) countFetches(first, n int) int {
	c.t.Helper()
	before := c.fetches.Load()
	for object := first; object < first+n; object++ {
		for node := range c.nodes {
			if err := c.get(http.DefaultClient, (object+node)%len(c.nodes), object); err != nil {
				c.t.Fatal(err)
			}
		}
	}
	return int(c.fetches.Load() - before)
}

// object returns the body of a path, which differs from all others in each part.
func (c *cacheCluster) object(path string) string {
	return strings.Repeat(path+"\n", c.size/(len(path)+1)+1)[:c.size]
}

func (c *cacheCluster) newNode(i int) *site {
	c.t.Helper()
	dir, err := os.MkdirTemp("", "lbd") // a socket's path must be short
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { os.RemoveAll(dir) })
	s := &site{t: c.t, dir: dir, out: &safeBuffer{}}
	text := fmt.Sprintf(`
node: { name: edge-%[1]d, run_dir: %[2]s/run, data_dir: %[2]s/data }
workers: { processes: 1, threads: 1 }
fastpath: { mode: "off" }
log: { access: "off" }
admin: { http: "" }
drain: { timeout: 5s }
cluster: { name: caches, bind: "%[3]s.%[1]d:7946", join: ["%[3]s.1:7946"], key_file: %[2]s/key }
cache: { memory: %[7]dMiB, share: %[4]t%[6]s }
listeners: { web: { bind: "%[3]s.%[1]d:8080" } }
routes: [{ filters: [%[8]s], %[9]s }]
pools: { app: { backends: [%[5]q] }%[10]s }
`, i+1, dir, c.network, c.share, c.backend.Listener.Addr(), strings.ReplaceAll(c.disk, "%s", dir),
		cmp.Or(c.memory, 32), cmp.Or(c.filters, "cache"), cmp.Or(c.target, "pool: app"), c.pools)
	if err := errors.Join(os.WriteFile(s.file(), []byte(text), 0o600),
		os.WriteFile(filepath.Join(dir, "key"), []byte(c.key.String()+"\n"), 0o600)); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { s.killSupervisors(); s.killWorkers() })
	return s
}

// agree waits until each node finds so many nodes serving.
func (c *cacheCluster) agree(serving int) {
	c.t.Helper()
	for _, s := range c.nodes {
		s.until(fmt.Sprintf("%d nodes serve", serving), func() bool {
			status, err := admin.Dial(s.socket()).Status(c.t.Context())
			n := 0
			for _, node := range status.Nodes {
				if node.State == "serving" {
					n++
				}
			}
			return err == nil && n == serving
		})
	}
}

// get requests an object from a node.
func (c *cacheCluster) get(client *http.Client, node, object int) error {
	path := fmt.Sprintf("/%d", object)
	q, err := http.NewRequest("GET", fmt.Sprintf("http://%s.%d:8080%s", c.network, node+1, path), nil)
	if err != nil {
		return err
	}
	q.Host = "shop.example" // a URL is the same one on all nodes
	r, err := client.Do(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	body := bytes.NewBuffer(make([]byte, 0, c.size+bytes.MinRead))
	_, err = body.ReadFrom(r.Body)
	if err == nil && (r.StatusCode != 200 || body.String() != c.object(path)) {
		err = fmt.Errorf("%s from node %d: status %d, %d bytes, Cache-Status %q",
			path, node+1, r.StatusCode, body.Len(), r.Header.Values("Cache-Status"))
	}
	return err
}

// request makes n requests for random objects to random nodes, and returns how many failed.
func (c *cacheCluster) request(n, objects int, nodes []int, stop func() bool) (sent, failed int64) {
	var count, failures atomic.Int64
	var clients sync.WaitGroup
	for range 8 {
		clients.Go(func() {
			client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{}}
			defer client.CloseIdleConnections()
			for count.Add(1) <= int64(n) && !stop() {
				if err := c.get(client, nodes[rand.IntN(len(nodes))], rand.IntN(objects)); err != nil {
					if failures.Add(1) <= 3 {
						c.t.Error(err)
					}
				}
			}
		})
	}
	clients.Wait()
	return min(count.Load(), int64(n)), failures.Load()
}

// visit requests the first objects once from each of the nodes.
func (c *cacheCluster) visit(nodes []int, objects int) {
	c.t.Helper()
	var next atomic.Int64
	var clients sync.WaitGroup
	for range 8 {
		clients.Go(func() {
			client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{}}
			defer client.CloseIdleConnections()
			for n := int(next.Add(1)) - 1; n < objects*len(nodes); n = int(next.Add(1)) - 1 {
				if err := c.get(client, nodes[n%len(nodes)], n/len(nodes)); err != nil {
					c.t.Error(err)
					return
				}
			}
		})
	}
	clients.Wait()
}

func never() bool { return false }

// Three nodes share a cache, so they fetch each object about once. Then one node is killed, starts again and drains,
// while clients use the others. No request fails.
func TestNodesShareACacheWhileOthersComeAndGo(t *testing.T) {
	t.Parallel()
	objects := testenv.Amount(1000, 200)
	c := newCacheCluster(t, 3, testenv.Amount(80<<10, 8<<10), true) // in the long run, more than a node can store
	// If an owner gets no CPU time for 100 ms, the other nodes use the backend for a while, as they should. That happens on
	// a busy machine, so a round with too many fetches is repeated with new objects.
	const rounds = 5
	for round := range rounds {
		fetches := c.countFetches(round*objects, objects)
		if fetches <= objects+objects/50 {
			break
		}
		t.Logf("3 nodes requested %d objects %d times from the backend", objects, fetches)
		if round == rounds-1 {
			t.Fatalf("the backend got too many requests in all %d rounds", rounds)
		}
	}
	left := c.nodes[2]
	for _, step := range []struct {
		name    string
		do      func()
		serving int
	}{
		{"killed", func() { left.killSupervisors(); left.killWorkers() }, 2},
		{"started", func() { left.start() }, 3},
		{"drained", func() {
			if err := admin.Dial(left.socket()).DrainNode(t.Context(), admin.DrainRequest{Drain: true}, api.ChangeOptions{}); err != nil {
				t.Error(err)
			}
		}, 2},
		{"stopped", func() {
			for _, pid := range left.supervisors() {
				syscall.Kill(pid, syscall.SIGTERM)
			}
		}, 2},
	} {
		before := c.fetches.Load()
		var over atomic.Bool
		var traffic sync.WaitGroup
		traffic.Go(func() {
			sent, failed := c.request(1<<30, objects, []int{0, 1}, func() bool {
				time.Sleep(*loadPause)
				return over.Load()
			})
			t.Logf("edge-3 is %s: %d requests to the others, %d failed, %d to the backend",
				step.name, sent, failed, c.fetches.Load()-before)
		})
		time.Sleep(200 * time.Millisecond) // traffic before the step
		step.do()
		c.nodes = c.nodes[:2]
		c.agree(step.serving)
		time.Sleep(time.Second) // and after it
		over.Store(true)
		traffic.Wait()
	}
}

// TestSharingMultipliesTheMemory compares the hit ratio with and without cache.share: 1 000
// objects of 80 KiB, and 3 nodes with 32 MiB each.
func TestSharingMultipliesTheMemory(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "TestNodesShareACacheWhileOthersComeAndGo")
	objects, requests := 1000, 4500
	var ratios [2]float64
	for i, share := range []bool{false, true} {
		c := newCacheCluster(t, 3, 80<<10, share)
		c.request(requests, objects, []int{0, 1, 2}, never)
		before := c.fetches.Load()
		c.request(requests, objects, []int{0, 1, 2}, never)
		fetches := c.fetches.Load() - before
		ratios[i] = 1 - float64(fetches)/float64(requests)
		t.Logf("share: %t: %d fetches to fill the caches, then %d for %d requests: hit ratio %.3f",
			share, before, fetches, requests, ratios[i])
		for _, s := range c.nodes {
			s.killSupervisors()
			s.killWorkers()
		}
	}
	if ratios[1] < ratios[0]+0.2 {
		t.Errorf("the hit ratio is %.3f with share and %.3f without", ratios[1], ratios[0])
	}
}
