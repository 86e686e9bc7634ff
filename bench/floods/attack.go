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
	few  bool // a tenth of the connections, with 100 streams each
	// elsewhere runs the attack against another server, to measure how much the attackers
	// alone delay the bystanders; nil if that is negligible.
	elsewhere func(a *attack, o options, origin string)
}

// heldMemory is the memory that a proxy may use for a stream or connection whose client
// reads nothing.
const heldMemory = 64 << 10

// result is the outcome of an attack.
type result struct {
	ends           ends
	held           int64 // connections or streams whose client reads nothing
	sent           int64
	grew, stays    int64
	calm, attacked impact
	beside         impact // during the same attack on another server
}

// late reports that the attack delayed the bystanders, beyond the delay that the attackers
// cause by their use of the shared cores. The comparison is the same attack on a server
// that reads and closes at the same pace, and for slow readers on the origin.
func (r *result) late() string {
	fair := 3 * max(r.calm.p99, r.beside.p99)
	switch {
	case r.attacked.p99 <= fair:
		return ""
	case r.beside.requests == 0:
		return fmt.Sprintf("bystanders wait %s, over three times %s", ms(r.attacked.p99), ms(r.calm.p99))
	}
	return fmt.Sprintf("bystanders wait %s, over three times %s during an attack on another server", ms(r.attacked.p99), ms(r.beside.p99))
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

// mayGrow is the permitted growth: twice the bytes sent, or heldMemory for each stream.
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
func (a *attack) run(o options, r *rig.Running, origin string) *result {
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
	}
	if a.elsewhere != nil {
		res.beside = others.watch(func() { a.elsewhere(a, o, origin) })
		time.Sleep(time.Second) // until its connections are closed
	}
	before := r.Memory()
	peak := watchMemory(r)
	var sent atomic.Int64
	res.attacked = others.watch(func() {
		if a.hold != nil {
			a.holdMany(o, r, res, &sent)
		} else {
			a.floodFor(o, r, &res.ends, &sent)
		}
	})
	res.sent = sent.Load()
	res.grew = peak() - before
	for end := time.Now().Add(comeBack); ; time.Sleep(500 * time.Millisecond) {
		if res.stays = r.Memory() - before; res.stays <= breath || time.Now().After(end) {
			break
		}
	}
	after := others.watch(func() { time.Sleep(3 * round) })
	res.calm.p99 = max(res.calm.p99, after.p99) // the machine may have become busier meanwhile
	return res
}

func (a *attack) holdMany(o options, r *rig.Running, res *result, sent *atomic.Int64) {
	n := o.connections
	res.held = int64(n)
	if a.few {
		n = max(1, n/10)
		res.held = int64(n) * 100
	}
	a.holdAll(r, n, 5*time.Millisecond, time.Now().Add(o.hold), &res.ends, sent)
}

// holdAll keeps n connections open. It opens 50 of them per interval, so that the accept
// queue does not overflow.
func (a *attack) holdAll(r *rig.Running, n int, each time.Duration, until time.Time, ends *ends, sent *atomic.Int64) {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { ends.add(a.hold(r, until, sent)) })
		if i%50 == 49 {
			time.Sleep(each)
		}
	}
	all.Wait()
}

// atSilence runs the attack against a server that reads and never responds.
func atSilence(a *attack, o options, _ string) {
	t, err := rig.TCPOrigin(serveSilence)
	if err != nil {
		panic(err) // no port is free
	}
	defer t.Close()
	var ignored ends
	var sent atomic.Int64
	a.holdAll(&rig.Running{Addr: t.Addr}, o.connections, 5*time.Millisecond, time.Now().Add(3*patience), &ignored, &sent)
}

// atOrigin runs the attack against the origin, in groups of 250 connections that end after
// 250 ms, before the kernel has allocated all buffers for them.
func atOrigin(a *attack, o options, origin string) {
	var ignored ends
	var sent atomic.Int64
	r := &rig.Running{Addr: origin}
	for range (o.connections + 249) / 250 {
		a.holdAll(r, 250, 0, time.Now().Add(250*time.Millisecond), &ignored, &sent)
	}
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
	mostFrames = 200_000 // of one connection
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
