package challenge

import (
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// Switch says whether a pool challenges. An overload turns it on. The challenge then ends that overload, so the queue can
// no longer tell when to turn it off. Instead it stays on while more challenges go unanswered than the pool has recently
// served navigations without a pass: those would bring the overload back. For example, after a pause of the database, the
// crawlers are as many as before, and it turns off. A flood of ten times the capacity keeps it on.
//
// The zero value is off. All methods may be called concurrently.
type Switch struct {
	mu                  sync.Mutex
	began               time.Time // when it last turned on
	overloaded, onUntil time.Time
	saved               *atomic.Uint64 // has the Unix times began<<32 | onUntil of one of the node's workers; may be nil

	periodBegan        time.Time
	served, unanswered int     // in this period
	bearable           float64 // the most that were served in a recent period
}

const (
	period = 5 * time.Second
	hold   = 2 * period
	// memory is the half-life of Switch.bearable. While the switch is on, the pool cannot show that it would bear more, so
	// the estimate doubles in that time instead. Otherwise an estimate from a bad moment could lock crawlers out for good.
	memory = 10 * time.Minute
	// answerTime is the age up to which a pass counts as the answer to a challenge.
	answerTime = 3 * time.Second
)

// IsOn reports whether navigations without a pass get the page.
func (s *Switch) IsOn(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return now.Before(s.onUntil)
}

// Inherit connects the switch to a value that outlives the process. A worker that replaces another one during a flood thus
// challenges from its first request. Later calls do nothing.
func (s *Switch) Inherit(saved *atomic.Uint64, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.saved != nil || saved == nil {
		return
	}
	s.saved = saved
	if times := saved.Load(); now.Unix() < int64(uint32(times)) {
		s.began, s.overloaded, s.onUntil = time.Unix(int64(times>>32), 0), now, now.Add(hold)
	}
}

// NoteOverload turns the switch on.
func (s *Switch) NoteOverload(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !now.Before(s.onUntil) {
		s.began = now
	}
	s.overloaded = now
	s.stayOn(now)
}

func (s *Switch) stayOn(now time.Time) {
	s.onUntil = now.Add(hold)
	if until := uint32(s.onUntil.Unix()); s.saved != nil && uint32(s.saved.Load()) != until {
		s.saved.Store(uint64(s.began.Unix())<<32 | uint64(until))
	}
}

// NoteServed counts a navigation without a pass that a backend has served.
func (s *Switch) NoteServed(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advance(now)
	s.served++
	s.bearable = max(s.bearable, float64(s.served))
}

// NoteChallenge counts a page.
func (s *Switch) NoteChallenge(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advance(now)
	s.unanswered++
	bearable := max(s.bearable, period.Seconds()) * math.Exp2(now.Sub(s.overloaded).Seconds()/memory.Seconds())
	if now.Before(s.onUntil) && float64(s.unanswered) > bearable {
		s.stayOn(now)
	}
}

// NotePass counts a navigation with a pass.
func (s *Switch) NotePass(p Pass, now time.Time) {
	if p.Age(now) > answerTime {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advance(now)
	s.unanswered--
}

func (s *Switch) advance(now time.Time) {
	elapsed := now.Sub(s.periodBegan)
	if elapsed < period {
		return
	}
	if !now.Before(s.onUntil) {
		s.bearable *= math.Exp2(-elapsed.Seconds() / memory.Seconds())
	}
	s.periodBegan, s.served, s.unanswered = now, 0, 0
}

// IsOld reports whether a pass is from before the overload. In a long one, an hour is enough.
func (s *Switch) IsOld(p Pass, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !now.Before(s.onUntil) || p.Issued < s.began.Unix() || p.Age(now) > time.Hour
}
