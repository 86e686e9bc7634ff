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
	{"register", (*site).registerReleases},
	{"swap", (*site).swapAddresses},
	{"blue-green", (*site).switchPool},
	{"weights", (*site).shiftWeights},
	{"canary", (*site).releaseCanary},
	{"regret", (*site).rollBackDuringDrain},
	{"backup", (*site).swapBesideBackup},
	{"hang", (*site).replaceByHanging},
	{"drained-node", (*site).restartWithDrainedNode},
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
		remove, waits := []string{"backend", "remove", a.live.id(old)}, (s.isShared || len(s.nodes) == 1) && s.chance(2)
		if waits {
			remove = append(remove, "--wait")
		}
		if !s.change(a, layout{live: a.live.without(old), idle: a.idle}, remove...) || !waits && !s.drain(a, a.live, old) {
			return
		}
		s.restart(old, never)
	}
}

// registerReleases moves an application to a pool of registered backends, and replaces those while other commits are deployed.
// It then lists them in the text, as the other scripts expect.
func (s *site) registerReleases(a *application) {
	if len(s.nodes) > 1 && !s.isShared { // a cluster needs the store for this
		s.addAndRemove(a)
		return
	}
	old, green := a.live, s.newPool(a)
	s.registering = green.name
	defer func() {
		s.registering = ""
		s.change(a, layout{live: a.live})
	}()
	if !s.change(a, layout{live: old, idle: green}) {
		return
	}
	for _, b := range s.newRelease() {
		s.change(a, layout{live: old, idle: a.idle.with(b)}, "backend", "add", green.id(b))
	}
	if !s.change(a, layout{live: a.idle}) || !s.retire(a, old) {
		return
	}
	for _, retired := range a.live.backends {
		b := s.newBackend(s.startTime())
		s.change(a, layout{live: a.live.with(b)}, "backend", "add", green.id(b))
		s.deployCommit(a)
		if !s.change(a, layout{live: a.live.without(retired)}, "backend", "remove", "--wait", green.id(retired)) {
			return
		}
		s.deployCommit(a) // the retired backend still runs, and would notice a request
	}
}

// deployCommit deploys a text that knows nothing of the registered backends, and may roll it back.
func (s *site) deployCommit(a *application) {
	s.commit++
	if s.change(a, a.layout) && s.isShared && s.chance(3) {
		s.ctl(true, "config", "rollback")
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
		if !s.takeWeight(a, b) {
			return
		}
	}
	if s.retire(a, old) {
		s.change(a, layout{live: pool{old.name, next}})
	}
}

// takeWeight gives a backend the weight 0, by an override or in the configuration.
func (s *site) takeWeight(a *application, b *backend) (isDone bool) {
	hadNoWeight, settings := b.hasNoWeight, b.settings
	b.hasNoWeight = true
	if s.chance(2) {
		isDone = s.ctl(a.live.canServe(), "backend", "set", "--override-weight", "0", a.live.id(b))
	} else {
		b.settings = "weight: 0"
		isDone = s.change(a, a.layout, "backend", "set", "--weight", "0", a.live.id(b))
	}
	if !isDone {
		b.hasNoWeight, b.settings = hadNoWeight, settings
	}
	return isDone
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

// rollBackDuringDrain returns to the old release while that still has a long request.
func (s *site) rollBackDuringDrain(a *application) {
	old, next, end := a.layout, pool{a.live.name, s.newRelease()}, make(chan struct{})
	defer close(end)
	for _, b := range old.live.backends {
		b.setQuirks(quirks{holdsOne: end})
	}
	if !s.change(a, layout{live: next}) {
		return
	}
	for _, b := range old.live.backends {
		s.ctl(true, "backend", "drain", old.live.id(b)) // the backend's return ends this drain
	}
	if s.change(a, old, "config", "rollback") {
		s.retire(a, next)
	}
}

// swapBesideBackup replaces the addresses of a pool that has a backup with a sorry page.
func (s *site) swapBesideBackup(a *application) {
	old, backup := a.live, s.newBackend(0)
	backup.settings = "backup: true"
	backup.setQuirks(quirks{isSorry: true})
	if !s.addAndAwait(a, backup, "--backup") {
		return
	}
	if s.change(a, layout{live: pool{old.name, s.newRelease()}.with(backup)}) {
		s.retire(a, old)
	}
	s.remove(a, backup)
}

// replaceByHanging adds a backend that passes its check and then hangs. The operator does not notice, and retires the others.
func (s *site) replaceByHanging(a *application) {
	old, b := a.live, s.newBackend(0)
	if !s.addAndAwait(a, b) {
		return
	}
	// No proxy can save the requests that arrive before the check has failed, so the backend still serves those.
	b.setQuirks(quirks{hangs: true})
	for _, n := range s.nodes {
		s.awaitHealth(n, a.live, b, "busy")
	}
	b.setQuirks(quirks{hangs: true, hangsSince: time.Now().Add(time.Second)})
	if s.retire(a, old) {
		s.ledger.fault("lbd has left pool %s with a hanging backend alone", old.name)
	}
	s.remove(a, b)
}

func (s *site) addAndAwait(a *application, b *backend, flags ...string) bool {
	add := append([]string{"backend", "add", a.live.id(b)}, flags...)
	return s.change(a, layout{live: a.live.with(b), idle: a.idle}, add...) && s.ctl(true, "backend", "undrain", a.live.id(b))
}

func (s *site) remove(a *application, b *backend) {
	s.change(a, layout{live: a.live.without(b), idle: a.idle}, "backend", "remove", a.live.id(b))
}

// restartWithDrainedNode makes a rolling restart while one node of a cluster is drained, and cut off from the backends.
func (s *site) restartWithDrainedNode(a *application) {
	if len(s.nodes) == 1 {
		s.rollingRestart(a)
		return
	}
	n := s.nodes[s.random.IntN(len(s.nodes))]
	n.inService.Lock()
	defer n.inService.Unlock()
	s.ctlOn(n, true, "node", "drain")
	s.drained = n
	for _, b := range a.live.backends {
		b.setQuirks(quirks{cutOff: n.source})
	}
	s.awaitWorking(n, a.live, "down")
	s.rollingRestart(a)
	for _, b := range a.live.backends {
		b.setQuirks(quirks{})
	}
	s.awaitWorking(n, a.live, "up")
	s.ctlOn(n, true, "node", "undrain")
	s.drained = nil
}

// awaitWorking calls awaitHealth for each backend of a pool that can serve.
func (s *site) awaitWorking(n *node, p pool, health string) {
	for _, b := range p.backends {
		if b.canServe() {
			s.awaitHealth(n, p, b, health)
		}
	}
}
