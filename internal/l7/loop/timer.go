package loop

import (
	"math/bits"
	"time"
)

const (
	// Tick is the resolution of timers. They expire up to one tick late.
	Tick  = 16 * time.Millisecond
	slots = 1024 // must be a power of two; a revolution takes 16 s
)

// Timer calls its owner once. If it is embedded in the owner, it needs no allocation. Postponing a timer is cheap,
// because that only stores the new time.
type Timer struct {
	next, prev *Timer // links in a slot's list; nil if the timer is in no slot
	owner      Expirer
	when       time.Duration
	slotTick   uint32 // low 32 bits of the tick at which the loop will check this timer's slot
	armed      bool
}

// Expirer owns timers. t is the one that expired.
type Expirer interface{ Expired(t *Timer) }

// wheel is a hashed timing wheel (Varghese and Lauck, 1987). It is a ring of slots, each with a list of timers. At
// every tick the loop checks the next slot. A timer may sit in a slot that comes up before the timer is due. The loop
// then moves it to a later slot.
type wheel struct {
	heads    [slots]Timer
	occupied [slots / 64]uint64
	lastTick int64 // last tick that was checked
}

func (w *wheel) init() {
	for i := range w.heads {
		w.heads[i].next, w.heads[i].prev = &w.heads[i], &w.heads[i]
	}
}

// Set makes t expire after d.
func (l *Loop) Set(t *Timer, d time.Duration, owner Expirer) {
	t.when, t.owner, t.armed = l.now+d, owner, true
	if t.next != nil {
		if l.wheel.ahead(t.tick()) >= int64(t.slotTick-uint32(l.wheel.lastTick)) {
			return // leave t in its current slot; the loop moves it when it checks that slot
		}
		l.wheel.unlink(t)
	}
	l.wheel.link(t)
}

// SetPeriodic makes t expire at the next multiple of a period, so that all loops of a process wake up together.
func (l *Loop) SetPeriodic(t *Timer, period time.Duration, owner Expirer) {
	l.Set(t, period-l.now%period, owner)
}

// Stop cancels t.
func (l *Loop) Stop(t *Timer) {
	if t.next != nil {
		l.wheel.unlink(t)
	}
	t.armed, t.owner = false, nil
}

// Disarm is a cheaper Stop, for a timer that will soon be set again. It leaves the timer linked in the wheel, so the
// next Set usually only has to store the new time. Call Stop before reusing the timer's memory.
func (l *Loop) Disarm(t *Timer) { t.armed = false }

// Left returns the time until t expires, or 0.
func (l *Loop) Left(t *Timer) time.Duration { return max(0, t.when-l.now) }

// Armed reports whether the timer is set.
func (t *Timer) Armed() bool { return t.armed }

// tick returns the first tick at which t has expired.
func (t *Timer) tick() int64 { return int64((t.when + Tick - 1) / Tick) }

// ahead returns the number of ticks until the loop checks a timer that expires at tick. The result is less than one
// revolution.
func (w *wheel) ahead(tick int64) int64 { return min(max(tick-w.lastTick, 1), slots-1) }

// link adds t to the slot for its expiry time. If that is a full revolution or more away, it uses the furthest slot.
func (w *wheel) link(t *Timer) {
	tick := w.lastTick + w.ahead(t.tick())
	t.slotTick = uint32(tick)
	slot := tick % slots
	head := &w.heads[slot]
	t.prev, t.next = head.prev, head
	t.prev.next, head.prev = t, t
	w.occupied[slot/64] |= 1 << (slot % 64)
}

func (w *wheel) unlink(t *Timer) {
	t.prev.next, t.next.prev = t.next, t.prev
	t.next, t.prev = nil, nil
	slot := t.slotTick % slots
	if head := &w.heads[slot]; head.next == head {
		w.occupied[slot/64] &^= 1 << (slot % 64)
	}
}

// advance calls the owners of all timers that have expired.
func (w *wheel) advance(now time.Duration) {
	tick := int64(now / Tick)
	if tick-w.lastTick > slots {
		// After a long sleep, skip ahead. One revolution is enough to check every slot.
		w.lastTick = tick - slots
	}
	for w.lastTick < tick {
		w.lastTick++
		if slot := w.lastTick % slots; w.occupied[slot/64]&(1<<(slot%64)) != 0 {
			w.expire(&w.heads[slot], now)
		}
	}
}

// expire checks the timers of one slot. Timers that are set meanwhile go to other slots.
func (w *wheel) expire(head *Timer, now time.Duration) {
	for head.next != head {
		t := head.next
		w.unlink(t)
		switch {
		case !t.armed: // disarmed
		case t.when > now:
			w.link(t)
		default:
			t.armed = false
			t.owner.Expired(t)
		}
	}
}

// next returns the time until a timer may expire.
func (w *wheel) next(now time.Duration) time.Duration {
	from := w.lastTick + 1
	for ahead := int64(0); ahead < slots; {
		slot := (from + ahead) % slots
		word := w.occupied[slot/64] >> (slot % 64)
		if word != 0 {
			due := time.Duration(from+ahead+int64(bits.TrailingZeros64(word))) * Tick
			return max(0, due-now)
		}
		ahead += 64 - slot%64
	}
	return maxSleep
}
