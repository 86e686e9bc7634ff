package daemon

import (
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// burst sends 80 requests of a user at once, spread over nodes, and returns how many pass.
func (c *cacheCluster) burst(user string, nodes ...int) int {
	c.t.Helper()
	var passed atomic.Int32
	var clients sync.WaitGroup
	client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	for i := range 80 {
		clients.Go(func() {
			q, err := http.NewRequest("GET", fmt.Sprintf("http://%s.%d:8080/", c.network, nodes[i%len(nodes)]+1), nil)
			if err != nil {
				c.t.Error(err)
				return
			}
			q.Header.Set("X-User", user)
			r, err := client.Do(q)
			if err != nil {
				c.t.Error(err)
				return
			}
			r.Body.Close()
			switch r.StatusCode {
			case 200:
				passed.Add(1)
			case 429:
			default:
				c.t.Errorf("status %d", r.StatusCode)
			}
		})
	}
	clients.Wait()
	return int(passed.Load())
}

// A limit of the cluster works without a shared cache. On a busy host an owner may be late, so some
// users get more requests. Without the other nodes, each node would allow 10.
func TestNodesLimitAUserTogether(t *testing.T) {
	t.Parallel()
	c := (&cacheCluster{
		t: t, size: 100, filters: `rate_limit: { per_second: 0.001, burst: 10, by: "header:X-User", over: cluster }`,
	}).start(3)
	user := 0
	for _, nodes := range [][]int{{0, 1, 2}, {0}, {1}, {2}} {
		var got []int
		c.nodes[0].until("10 of 80 requests pass", func() bool {
			user++
			got = append(got, c.burst(fmt.Sprint(user), nodes...))
			return got[len(got)-1] == 10
		})
		t.Logf("requests to the nodes %v that pass, by user: %v", nodes, got)
	}
}
