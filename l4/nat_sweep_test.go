package l4

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/bpf"
)

func TestAnEmptyNATTableNeedsNoSweep(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, resolver4)
	table := &r.d.flows
	table.sweep()
	if table.staysEmpty() {
		t.Error("it rests while an earlier process's program may add flows")
	}
	table.takenOver.Store(true)
	for _, message := range [][]byte{[]byte("a flow"), dnsQuery(7)} {
		r.advance(2 * time.Hour)
		table.sweep()
		if !table.staysEmpty() {
			t.Fatalf("it does not rest with %d entries", NATEntries(r.d))
		}
		r.ask(1, message)
		added := table.staysEmpty()
		table.sweep()
		if added || table.staysEmpty() {
			t.Errorf("it rests after the message % x", message)
		}
	}
}

func TestABurstOfFlowsEndsThePauseBetweenSweeps(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, log4)
	r.usePorts("2000-2999")
	table := &r.d.flows
	r.translate(to(log4, 1, ""))
	table.sweep()
	if table.needsSweep(0) || !table.needsSweep(sweepAtLeast) {
		t.Error("a table with room is swept at once, or never")
	}
	for port := range table.capacity() / 2 {
		r.translate(to(log4, 2+port, ""))
	}
	if !table.needsSweep(0) {
		t.Error("a table that is half full waits for its sweep")
	}
}

// The sweep has found both entries expired, and removes them again and again while the client comes back.
func TestASweepSparesAFlowThatHasBegunAgain(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, log4)
	r.translate(to(log4, 1, ""))
	e, _ := r.d.flows.find(flowTo(log4, 1))
	var keys []bpf.NATTuple
	for range 128 {
		keys = append(keys, *keyOfTuple(flowTo(log4, 1)), e.Other)
	}
	var stop atomic.Bool
	var aging sync.Mutex // advance replaces entries without a claim
	var sweeper sync.WaitGroup
	sweeper.Go(func() {
		for !stop.Load() {
			aging.Lock()
			_, err := r.d.flows.removeEnded(keys)
			aging.Unlock()
			if err != nil {
				t.Error(err)
				return
			}
		}
	})
	defer sweeper.Wait()
	defer stop.Store(true)
	began := 0
	for range 500 {
		aging.Lock()
		r.advance(2 * time.Hour)
		aging.Unlock()
		if r.translate(to(log4, 1, "")) == nil {
			continue // the sweep was removing the only port's reservation
		}
		began++
		if got := r.reply(2000, []byte("x")); got != 1 {
			t.Fatalf("the reply of flow %d goes to %d", began, got)
		}
	}
	if began < 50 {
		t.Errorf("only %d flows have begun", began)
	}
}
