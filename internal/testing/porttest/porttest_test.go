package porttest

import "testing"

func TestNoPortIsReturnedTwice(t *testing.T) {
	seen := map[int]bool{}
	for range 500 {
		port := Free(t)
		if seen[port] || seen[port-1] || seen[port+1] {
			t.Fatalf("port %d or its neighbour was returned before", port)
		}
		seen[port] = true
	}
}
