package node

import (
	"errors"
	"net/netip"
	"testing"
	"time"
)

func TestAddressesAreReadAtFirstAndAfterEventsOrErrors(t *testing.T) {
	now, reads, changed := time.Unix(1000, 0), 0, make(chan struct{}, 1)
	var failure error
	n := &Node{opts: Options{Now: func() time.Time { return now }, AddressesChanged: changed}}
	n.opts.Addresses = func() ([]netip.Addr, error) { reads++; return nil, failure }
	for i, step := range []struct {
		event   bool
		failure error
		reads   int
	}{{reads: 1}, {reads: 1}, {event: true, reads: 2}, {true, errors.New("interrupted"), 3}, {reads: 4}, {reads: 4}} {
		now, failure = now.Add(addressesEvery), step.failure
		if step.event {
			changed <- struct{}{}
		}
		n.addresses.refresh(n.opts)
		if reads != step.reads {
			t.Errorf("step %d: %d reads, want %d", i, reads, step.reads)
		}
	}
}
