package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// attack is one way to waste a proxy's resources: either a few connections flood it with
// frames (frame), or many connections stay open (hold).
type attack struct {
	name  string
	frame func(l *rig.Link, i int) error
	// hold opens one connection, waits until the proxy ends it or until the deadline, and
	// returns how it ended.
	hold func(r *rig.Running, until time.Time, sent *atomic.Int64) string
}

// heldMemory is the memory that a proxy may use for a slow connection.
const heldMemory = 64 << 10

// result is the outcome of an attack.
type result struct {
	ends           ends
	held           int64 // slow connections
	sent           int64
	grew, stays    int64
	calm, attacked impact
	beside         impact // during the same attack on a sink
}

// late reports that the attack delayed the bystanders, beyond the delay that the attackers
// cause by their use of the shared cores. The comparison is the same attack on a server
// that reads and closes at the same pace.
func (r *result) late() string {
	fair := 3 * max(r.calm.p99, r.beside.p99)
	if r.attacked.p99 <= fair {
		return ""
	}
	return fmt.Sprintf("bystanders wait %s, over three times %s during an attack on a sink", ms(r.attacked.p99), ms(r.beside.p99))
}

// wrong lists the expectations that the proxy did not meet.
func (r *result) wrong() string {
	var bad []string
	if n := r.ends.n["no end"]; n > 0 {
		bad = append(bad, fmt.Sprintf("%d connections were not ended", n))
	}
	if may := r.mayGrow(); r.grew > may {
		bad = append(bad, fmt.Sprintf("memory grew by %s, more than %s", size(r.grew), size(may)))
	}
	if may := breath + r.mayGrow()/4; r.stays > may {
		bad = append(bad, fmt.Sprintf("%s of memory were not released", size(r.stays)))
	}
	if r.attacked.failed > 0 {
		bad = append(bad, fmt.Sprintf("%d bystanders failed, the last one with: %s", r.attacked.failed, r.attacked.failure))
	}
	return strings.Join(bad, "; ")
}

// breath is the growth of a collected heap between two collections.
const breath = 32 << 20

// mayGrow is the permitted growth: twice the bytes sent, or heldMemory for each slow connection.
func (r *result) mayGrow() int64 { return max(2*r.sent, breath, r.held*heldMemory) }

// ends counts how connections ended.
type ends struct {
	mu sync.Mutex
	n  map[string]int
}

func (e *ends) add(how string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.n == nil {
		e.n = map[string]int{}
	}
	e.n[how]++
}

func (e *ends) String() string {
	var hows []string
	for how := range e.n {
		hows = append(hows, how)
	}
	slices.SortFunc(hows, func(a, b string) int { return cmp.Or(e.n[b]-e.n[a], strings.Compare(a, b)) })
	for i, how := range hows {
		hows[i] = fmt.Sprintf("%d %s", e.n[how], how)
	}
	return strings.Join(hows[:min(len(hows), 4)], ", ")
}

// run attacks r and measures the effect.
func (a *attack) run(o options, r *rig.Running) *result {
	res := &result{}
	others := newBystanders(r)
	defer others.close()
	others.watch(func() { time.Sleep(500 * time.Millisecond) }) // warm up
	res.calm = others.watch(func() { time.Sleep(3 * round) })
	if a.hold == nil {
		t, err := rig.TCPOrigin(serveGoaway)
		if err != nil {
			panic(err) // no port is free
		}
		elsewhere := &rig.Running{Addr: t.Addr, H2: t.Addr}
		var ignored ends
		var bytes atomic.Int64
		res.beside = others.watch(func() { a.floodFor(o, elsewhere, &ignored, &bytes) })
		t.Close()
	} else {
		res.beside = others.watch(func() { a.atSilence(o) })
		time.Sleep(time.Second) // until its connections are closed
	}
	before := r.Memory()
	peak := watchMemory(r)
	var sent atomic.Int64
	res.attacked = others.watch(func() {
		if a.hold != nil {
			res.held = int64(o.connections)
			a.holdAll(r, o.connections, time.Now().Add(o.hold), &res.ends, &sent)
		} else {
			a.floodFor(o, r, &res.ends, &sent)
		}
	})
	res.sent = sent.Load()
	res.grew = peak() - before
	for end := time.Now().Add(comeBack); ; time.Sleep(500 * time.Millisecond) {
		res.stays = r.Memory() - before
		if res.stays <= breath || time.Now().After(end) {
			break
		}
	}
	after := others.watch(func() { time.Sleep(3 * round) })
	res.calm.p99 = max(res.calm.p99, after.p99) // the machine may have become busier meanwhile
	return res
}

// holdAll keeps n connections open. It opens 50 of them at a time, so that the accept
// queue does not overflow.
func (a *attack) holdAll(r *rig.Running, n int, until time.Time, ends *ends, sent *atomic.Int64) {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { ends.add(a.hold(r, until, sent)) })
		if i%50 == 49 {
			time.Sleep(5 * time.Millisecond)
		}
	}
	all.Wait()
}

// atSilence runs the attack against a server that reads and never responds.
func (a *attack) atSilence(o options) {
	t, err := rig.TCPOrigin(serveSilence)
	if err != nil {
		panic(err) // no port is free
	}
	defer t.Close()
	var ignored ends
	var sent atomic.Int64
	a.holdAll(&rig.Running{Addr: t.Addr}, o.connections, time.Now().Add(3*patience), &ignored, &sent)
}

func (a *attack) floodFor(o options, r *rig.Running, ends *ends, sent *atomic.Int64) {
	until := time.Now().Add(o.length)
	var all sync.WaitGroup
	for range o.attackers {
		all.Go(func() {
			tick := time.NewTicker(reconnect)
			defer tick.Stop()
			for time.Now().Before(until) {
				ends.add(a.flood(r, until, sent))
				<-tick.C
			}
		})
	}
	all.Wait()
}

const (
	mostFrames = 200_000 // limit on the frames sent on one connection
	fairFrames = 10_000  // after which a proxy should end the connection
	reconnect  = 50 * time.Millisecond
	patience   = 5 * time.Second
	comeBack   = 20 * time.Second // until the memory is released
)

// flood sends frames on one connection until it ends.
func (a *attack) flood(r *rig.Running, until time.Time, sent *atomic.Int64) string {
	l, err := rig.Dial(r.H2, patience)
	if err != nil {
		time.Sleep(10 * time.Millisecond)
		return "not connected"
	}
	defer l.Close()
	l.NoAck = true // acknowledgements would mix with the frames of the flood
	var writing sync.WaitGroup
	var frames atomic.Int64
	writing.Go(func() {
		l.SetWriteDeadline(until.Add(patience))
		l.Gather(8 << 10)
		for i := range mostFrames {
			if a.frame(l, i) != nil {
				return
			}
			frames.Add(1)
			if i%64 == 0 && time.Now().After(until) {
				break
			}
		}
		l.Gather(0)
		l.SetReadDeadline(time.Now().Add(time.Second))
	})
	how := l.Rest()
	l.Close()
	writing.Wait()
	sent.Add(l.Sent())
	switch {
	case how != "silence":
		return how
	case frames.Load() < fairFrames:
		return "stopped by the clock"
	}
	return "no end"
}

// watchMemory samples the memory until the returned function is called, which returns the
// peak.
func watchMemory(r *rig.Running) func() int64 {
	stop, peak := make(chan bool), make(chan int64)
	go func() { // ends with the call
		most := r.Memory()
		for {
			select {
			case <-time.After(50 * time.Millisecond):
				most = max(most, r.Memory())
			case <-stop:
				peak <- max(most, r.Memory())
				return
			}
		}
	}()
	return func() int64 { close(stop); return <-peak }
}
