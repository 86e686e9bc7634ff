package l4

import (
	"cmp"
	"fmt"
	"slices"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/pace"
)

// A sweep reads the whole flow table. It counts the flows, and lets bpf/nat_sweep.h remove those that have ended.

const (
	sweepEvery   = time.Second      // shortest pause between two sweeps; longer if sweeps would exceed 2 % of a CPU
	sweepAtLeast = 10 * time.Second // longest pause between two sweeps
	// While half of the table is free, ended flows do no harm. Each flow then lengthens the pause by this time, so that a
	// short connection is read about twice, and not once a second.
	pausePerFlow = 200 * time.Microsecond
)

func (d *Datapath) runSweeps() {
	var last, restsUntil time.Time
	for {
		select {
		case <-d.stop:
			return
		case <-pace.After(sweepEvery):
		}
		if now := time.Now(); now.After(restsUntil) && d.flows.needsSweep(now.Sub(last)) {
			d.flows.sweep()
			last, restsUntil = now, now.Add(min(50*time.Since(now), sweepAtLeast))
		}
	}
}

// needsSweep reports whether a sweep is due, this long after the last one.
func (t *flowTable) needsSweep(since time.Duration) bool {
	c, added := t.lastCounts(), 0
	t.use(func() { added = int(t.additions() - c.additions) })
	isCrowded := 2*(c.flows+added) >= t.capacity()
	return !t.staysEmpty() && (isCrowded || since >= min(time.Duration(c.flows)*pausePerFlow, sweepAtLeast))
}

// staysEmpty reports whether the last sweep has left the table empty, and nothing was added since it began. Reading even
// an empty table takes milliseconds, because it has 8 MiB of buckets.
func (t *flowTable) staysEmpty() (empty bool) {
	t.use(func() {
		c := t.lastCounts()
		empty = c.complete && c.entries == 0 && c.err == nil && c.additions == t.additions()
	})
	return empty
}

// additions returns a number that changes whenever this process's programs add an entry.
func (t *flowTable) additions() (sum uint64) {
	var perCPU []uint64
	_ = t.programs.Additions.Lookup(uint32(0), &perCPU) // an array has its first entry
	for _, n := range perCPU {
		sum += n
	}
	return sum
}

// sweep removes the flows that have ended, and then releases the reserved source ports that no flow uses.
func (t *flowTable) sweep() {
	t.sweeping.Lock()
	defer t.sweeping.Unlock()
	t.use(func() {
		c := &flowCounts{
			ports: map[uint32]int{}, open: map[uint32]int{}, byPort: map[backendPort]int{},
			changes: t.changes.Load(), complete: t.takenOver.Load(), additions: t.additions(),
		}
		var ended, reservations []bpf.NATTuple
		now, unused := monotonic(), 0 // the reservations, less the live flows
		err := eachEntry(t.table, func(key *bpf.NATTuple, e *bpf.NATEntry) {
			c.entries++
			switch {
			case key.Reply && key.Query == 0:
				unused++
				if e.Expires <= now {
					reservations = append(reservations, *key)
				}
			case !t.isLive(e, now):
				ended = append(ended, *key)
			case key.Query != 0:
				c.flows++
				c.open[uint32(e.Backend)]++
			default:
				unused--
				c.add(key, e, now)
			}
		})
		if unused != 0 {
			ended = append(ended, reservations...)
		}
		removed, failed := t.removeEnded(ended)
		c.entries, c.err = c.entries-removed, cmp.Or(err, failed)
		t.last.Store(c)
	})
}

// removeEnded removes the entries of these keys, in their order, unless they are in use by now. It returns how many.
func (t *flowTable) removeEnded(keys []bpf.NATTuple) (removed int, err error) {
	batch := new(bpf.NATSweep)
	for some := range slices.Chunk(keys, len(batch.Key)) {
		batch.Count = uint32(copy(batch.Key[:], some))
		if err := t.programs.Batch.Put(uint32(0), unsafe.Pointer(batch)); err != nil {
			return removed, fmt.Errorf("name the NAT flows that have ended: %w", err)
		}
		n, err := t.programs.Sweep.Run(&ebpf.RunOptions{Data: make([]byte, ethernetHeader)})
		if err != nil {
			return removed, fmt.Errorf("remove the NAT flows that have ended: %w", err)
		}
		removed += int(n)
	}
	return removed, nil
}

func (c *flowCounts) add(key *bpf.NATTuple, e *bpf.NATEntry, now uint64) {
	c.flows++
	if at := (backendPort{e.Backend, e.Other.Sport}); !e.YieldsPort(key, now) {
		c.byPort[at]++
		c.ports[uint32(e.Backend)] = max(c.ports[uint32(e.Backend)], c.byPort[at])
	}
	if !e.Closed() {
		c.open[uint32(e.Backend)]++
	}
}
