package engine

import (
	"fmt"
	"net/netip"
	"testing"
	"time"
)

func TestUnlistedBackendsAreBoundedAndLoseNoConnection(t *testing.T) {
	t.Parallel()
	var table unlistedTable
	var connected []*Endpoint
	now, busy := time.Duration(0), unlistedKey{address: "0"}
	for i := range 3 * maxUnlisted {
		now += 10 * time.Millisecond
		entry, e := new(unlistedEntry), new(Endpoint)
		entry.backend.Store(&Backend{Endpoint: e})
		table.add(unlistedKey{address: fmt.Sprint(i)}, entry, now)
		if i%100 == 0 {
			e.Open.Add(1)
			connected = append(connected, e)
		}
		if table.find(busy, now) == nil || len(table.entries) > maxUnlisted {
			t.Fatalf("after %d addresses the table has %d, or lacks the busiest", i, len(table.entries))
		}
	}
	if swept := table.collect(now); len(swept) != len(connected) {
		t.Errorf("the threads sweep %d of %d endpoints with connections", len(swept), len(connected))
	}
	for _, e := range connected {
		e.Open.Add(-1)
	}
	if swept := table.collect(now + 2*unlistedLifetime); len(swept)+len(table.entries) > 0 {
		t.Errorf("%d endpoints and %d entries are left", len(swept), len(table.entries))
	}
}

func TestANameKeepsItsAddressUntilThatFails(t *testing.T) {
	t.Parallel()
	all := []netip.Addr{netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("::ffff:192.0.2.1")}
	var previous *Endpoint
	for _, want := range []string{"192.0.2.1:80", "[2001:db8::1]:80", "192.0.2.1:80"} {
		for range 2 {
			got := selectAddress(all, 80, previous).Address
			if got != want {
				t.Fatalf("got %s, want %s", got, want)
			}
			previous, _ = newEndpoint(endpointKey{Address: got}, 1)
		}
		previous.Reachability.ConnectFailed(time.Second)
	}
}
