package main

import (
	"log"
	"slices"
	"time"
)

// A script deploys a new release of an application. It returns at its first failed command, and the next script begins
// with whatever it has left behind.
type script struct {
	name string
	run  func(*site, *application)
}

var scripts = []script{
	{"rolling", (*site).rollingRestart},
	{"replace", (*site).addAndRemove},
	{"swap", (*site).swapAddresses},
	{"blue-green", (*site).switchPool},
	{"weights", (*site).shiftWeights},
	{"canary", (*site).releaseCanary},
}

func (s *site) runScripts() error {
	for i := 0; i < *count && s.ledger.verdict() == nil; i++ {
		if i == *count/2 {
			if err := s.nodes[0].Ctl("config", "adopt"); err != nil {
				return err
			}
			s.isShared = true
		}
		next, a := scripts[s.random.IntN(len(scripts))], s.apps[s.random.IntN(len(s.apps))]
		log.Printf("script %d on %d nodes: %s of %s", i+1, len(s.nodes), next.name, a.name)
		next.run(s, a)
	}
	return nil
}

// chance returns true in one of n calls.
func (s *site) chance(n int) bool { return s.random.IntN(n) == 0 }

// startTime draws how long a process takes to become ready.
func (s *site) startTime() time.Duration {
	switch {
	case s.chance(5):
		return never
	case s.chance(3):
		return 0
	}
	return time.Duration(s.random.IntN(3000)) * time.Millisecond
}

// newRelease starts one to three backends.
func (s *site) newRelease() (all []*backend) {
	for range 1 + s.random.IntN(3) {
		all = append(all, s.newBackend(s.startTime()))
	}
	return all
}

func (s *site) drain(a *application, p pool, b *backend) bool {
	isEmpty := s.ctl(a.live.without(b).canServe(), "backend", "drain", "--wait", p.id(b))
	b.isDrained = b.isDrained || isEmpty
	return isEmpty
}

// retire stops each backend of a pool when it is empty. Something else may take its port, and then notices stray requests.
func (s *site) retire(a *application, p pool) bool {
	for _, b := range p.backends {
		if !s.drain(a, p, b) {
			return false
		}
		s.restart(b, never)
	}
	return true
}

func (s *site) rollingRestart(a *application) {
	for _, b := range a.live.backends {
		if !s.drain(a, a.live, b) {
			return
		}
		readyAfter, flag := s.startTime(), "--timeout=50s"
		if s.chance(2) {
			flag = "--no-wait"
		} else if readyAfter == never {
			flag = "--timeout=2s"
		}
		s.restart(b, readyAfter)
		b.isDrained = false
		if !s.ctl(flag != "--timeout=2s", "backend", "undrain", flag, a.live.id(b)) {
			return
		}
		if flag != "--no-wait" && !b.hasNoWeight && !b.canServe() {
			s.ledger.fault("undrain has succeeded before %s was ready", b.address)
		}
	}
}

func (s *site) addAndRemove(a *application) {
	for _, old := range a.live.backends {
		b := s.newBackend(s.startTime())
		if !s.change(a, layout{live: a.live.with(b), idle: a.idle}, "backend", "add", a.live.id(b)) {
			return
		}
		remove, waits := []string{"backend", "remove", a.live.id(old)}, s.isShared && s.chance(2)
		if waits {
			remove = append(remove, "--wait")
		}
		if !s.change(a, layout{live: a.live.without(old), idle: a.idle}, remove...) || !waits && !s.drain(a, a.live, old) {
			return
		}
		s.restart(old, never)
	}
}

func (s *site) swapAddresses(a *application) {
	s.moveTo(a, layout{live: pool{a.live.name, s.newRelease()}})
}

func (s *site) switchPool(a *application) {
	green := s.newPool(a).with(s.newRelease()...)
	if s.chance(2) {
		s.moveTo(a, layout{live: green})
	} else if s.change(a, layout{live: a.live, idle: green}) {
		s.moveTo(a, layout{live: green, idle: a.live})
	}
}

// moveTo moves all traffic in one edit. The operator may then roll it back, even after having stopped the old release.
func (s *site) moveTo(a *application, next layout) {
	old := a.layout
	if !s.change(a, next) || !s.chance(4) && !s.retire(a, old.live) {
		return
	}
	if s.chance(4) && s.change(a, old, "config", "rollback") {
		s.retire(a, next.live)
	}
}

func (s *site) shiftWeights(a *application) {
	old, next := a.live, s.newRelease()
	if !s.change(a, layout{live: old.with(next...)}) {
		return
	}
	for _, b := range old.backends {
		if !s.ctl(a.live.without(b).canServe(), "backend", "set", "--override-weight", "0", old.id(b)) {
			return
		}
		b.hasNoWeight = true
	}
	if s.retire(a, old) {
		s.change(a, layout{live: pool{old.name, next}})
	}
}

// releaseCanary promotes a canary or rolls it back. Either way it ends the split, which the other scripts do not expect.
func (s *site) releaseCanary(a *application) {
	if a.route == "" { // a TCP listener has no split
		a = s.apps[slices.Index(s.apps, a)-1]
	}
	stable, canary := a.live, s.newPool(a).with(s.newRelease()...)
	if !s.change(a, layout{live: stable, canary: canary}) {
		return
	}
	winner, loser := canary, stable
	if s.chance(3) || !s.ctl(canary.canServe(), "canary", "promote", canary.name) {
		winner, loser = stable, canary
		s.ctl(true, "canary", "rollback", canary.name)
	}
	a.live, a.canary = winner, loser
	s.retire(a, loser)
	s.change(a, layout{live: winner})
}
