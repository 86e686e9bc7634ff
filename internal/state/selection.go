package state

import (
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
)

// Select decides which backends of a pool may get new traffic, and gives a reason for each one. The proxy, the L4
// services and `lbctl explain` must agree on this, so they all use this function.
//
// A backend that an operator has excluded gets no traffic. For the others, the first matching line applies:
//
//	condition                             selected backends
//	balance: first                        one backend, see selectFirst
//	too few are up, and no backup is up   all except the backups, whatever their health
//	too few are up                        those that are up, and the backups
//	some are up                           those that are up
//	a backup is up                        the backups
//	some are busy or ejected              those, because they may still respond
//	otherwise                             those that await a check BeforeUse
//
// The ejected ones matter when an operator drains some backends while errors eject the others: max_ejected does not count
// drained backends, so the pool would be empty.
//
// A backend may have no check result yet. It normally counts as up if no other backend is up or busy. But if
// Policy.AwaitsCheck is set, it must pass its check first. A backend that awaits a check AfterRefusal counts as up in the
// table, but is left out of the result while another regular backend is up.
//
// Select is pure, and takes linear time.
func Select(p Policy, backends []Backend) Selection {
	s := Selection{Verdicts: make([]Verdict, len(backends))}
	var up, backups, lastResort, entering, regular []int
	hasChecked := p.HasCheck && slices.ContainsFunc(backends, func(b Backend) bool {
		return b.Health == terms.Up && b.Recheck != BeforeUse && b.Verdict() == Usable || b.Verdict() == Busy
	})
	// A server that listens before it is ready looks busy too. It must not share the traffic of one that is really busy.
	isOverloaded := slices.ContainsFunc(backends, func(b Backend) bool { return b.Verdict() == Busy && b.Recheck != BeforeUse })
	for i, b := range backends {
		v := b.Verdict()
		yields := hasChecked && !p.AwaitsCheck && b.Health == terms.Unknown
		if !v.IsExcluded() && (yields || p.awaits(b)) && !p.OneAtATime {
			v = Unchecked
		}
		if p.HasCheck && b.Recheck == BeforeUse && (v == Usable || v == Ejected || v == Busy && isOverloaded) {
			v, entering = Unchecked, append(entering, i)
		}
		s.Verdicts[i] = v
		if !v.IsExcluded() && v != Unchecked && !b.Backup {
			regular = append(regular, i)
		}
		switch {
		case v == Ejected, v == Busy:
			lastResort = append(lastResort, i)
		case v == Usable && b.Backup:
			backups = append(backups, i)
		case v == Usable:
			up = append(up, i)
		}
	}
	s.Healthy = slices.Concat(up, backups)
	s.TooFewUp = float64(len(up)) < p.Panic*float64(len(regular))
	switch {
	case p.OneAtATime:
		s.selectFirst(p, backends)
	case s.TooFewUp && len(backups) == 0:
		s.Selected, s.IgnoresHealth = regular, true
		s.mark(regular, UsedInPanic)
		s.mark(up, Usable)
	case len(s.Healthy) == 0:
		s.Selected = lastResort
		if len(lastResort) == 0 && !p.AwaitsCheck {
			s.Selected = entering
		}
		s.mark(s.Selected, LastResort)
	case s.TooFewUp || len(up) == 0:
		s.Selected = s.Healthy
	default:
		s.Selected = up
		s.mark(backups, IdleBackup)
	}
	if p.HasCheck {
		s.omitRefusing(backends)
	}
	return s
}

// omitRefusing deselects the backends that have refused a connection, if a regular backend can take their traffic.
func (s *Selection) omitRefusing(backends []Backend) {
	hasRefused := func(i int) bool { return s.Verdicts[i] == Usable && backends[i].Recheck == AfterRefusal }
	takesOver := func(i int) bool { return s.Verdicts[i] == Usable && !backends[i].Backup && backends[i].HasPassed() }
	if !slices.ContainsFunc(s.Selected, hasRefused) || !slices.ContainsFunc(s.Selected, takesOver) {
		return
	}
	var rest []int
	for _, i := range s.Selected {
		if hasRefused(i) {
			s.Verdicts[i] = Refused
		} else {
			rest = append(rest, i)
		}
	}
	s.Selected = rest
}

// selectFirst selects the backend of a pool with a single writer, such as the primary of a database.
//
// Until a backend has a check result, it could be either the writer or a standby, so it does not start serving. After
// startup, while no backend is serving yet, the backends later in the list also wait for that result. Otherwise the
// first writes would go to whichever backend happened to pass its check first.
//
// A busy backend serves if no other can take over.
func (s *Selection) selectFirst(p Policy, backends []Backend) {
	if i := p.primary(backends); i >= 0 {
		s.selectPrimary(p, backends[i], i)
		return
	}
	isServed := p.RemovedServes || slices.ContainsFunc(backends, func(b Backend) bool { return b.Serves })
	waits := false
	for _, i := range s.Healthy {
		switch b := backends[i]; {
		case b.Superseded:
			s.Verdicts[i] = Standby
		case p.awaits(b):
			s.Verdicts[i], waits = Unchecked, !isServed
		case s.Selected != nil:
			s.Verdicts[i] = Standby
		case waits:
			s.Verdicts[i] = BehindUnchecked
		default:
			s.Selected = []int{i}
		}
	}
	if s.Selected == nil && !waits {
		s.selectBusy(backends)
	}
}

// selectBusy selects the busy backend that is already serving, or else the first busy backend. Backends that are not
// backups are preferred.
func (s *Selection) selectBusy(backends []Backend) {
	for i, b := range backends {
		if s.Verdicts[i] != Busy || b.Superseded {
			continue
		}
		if b.Serves {
			s.Selected = []int{i}
			break
		}
		if s.Selected == nil || backends[s.Selected[0]].Backup && !b.Backup {
			s.Selected = []int{i}
		}
	}
	s.mark(s.Selected, LastResort)
}

// selectPrimary selects backend b, which is the pool's primary and has index i. If b cannot serve, no backend is
// selected. Only the supervisor may replace a primary, because all nodes must agree on the primary.
func (s *Selection) selectPrimary(p Policy, b Backend, i int) {
	v := s.Verdicts[i]
	s.mark(s.Healthy, NotPrimary)
	s.Healthy = nil
	switch {
	case b.Superseded:
		v = NotPrimary
	case v == Usable && p.awaits(b):
		v = Unchecked
	case v == Usable:
		s.Selected, s.Healthy = []int{i}, []int{i}
	case v == Busy:
		s.Selected, v = []int{i}, LastResort
	}
	s.Verdicts[i] = v
}

func (s *Selection) mark(backends []int, v Verdict) {
	for _, i := range backends {
		s.Verdicts[i] = v
	}
}

// Policy holds what Select needs to know about a pool.
type Policy struct {
	// Panic is a threshold from 0 to 1. If the share of backends that are up falls below it, Select applies its rules
	// for "too few are up".
	Panic         float64
	OneAtATime    bool // the pool has `balance: first`
	KeepsPrimary  bool // see State.Primaries
	HasCheck      bool
	AwaitsCheck   bool // a new backend must pass its check before it serves, as it may be a standby
	RemovedServes bool // the backend that was getting the traffic has been removed from the pool
}

// PolicyOf returns the policy with which the proxy uses a pool.
func PolicyOf(p *config.Pool) Policy {
	return Policy{
		Panic: float64(p.Panic), OneAtATime: p.OneAtATime(), KeepsPrimary: p.KeepsPrimary(), HasCheck: p.Check != nil,
		AwaitsCheck: p.AwaitsCheck(),
	}
}

func (p Policy) awaits(b Backend) bool {
	return p.AwaitsCheck && b.Health == terms.Unknown && !b.Serves
}

// primary returns the index of the only backend that may serve, or -1 if the list order decides. A worker receives a
// new configuration first, and only later the state that names the pool's primary. In between, the worker keeps the
// backend that is already serving.
func (p Policy) primary(backends []Backend) int {
	if !p.KeepsPrimary {
		return -1
	}
	if i := slices.IndexFunc(backends, func(b Backend) bool { return b.Primary }); i >= 0 {
		return i
	}
	return slices.IndexFunc(backends, func(b Backend) bool { return b.Serves && !b.Superseded && b.Verdict() == Usable })
}

// Backend holds what Select needs to know about a backend.
type Backend struct {
	Weight  int // the configured weight, before any override
	Backup  bool
	Health  terms.Health
	Recheck Recheck
	Admin   Admin
	Ejected bool // ejected because its requests are failing
	// Serves is set if the backend was selected last time. If the health check is reconfigured, this backend keeps
	// serving while the first new result is pending.
	Serves     bool
	Primary    bool // see State.Primaries
	Superseded bool // a newer configuration gives the pool's traffic to another backend; see State.Writers
}

// Backend returns the input to Select for a configured backend, including its health and its override.
func (s *State) Backend(id terms.BackendID, weight int, backup bool) Backend {
	return Backend{
		Weight: weight, Backup: backup, Health: s.HealthOf(id), Recheck: s.Rechecks[id], Admin: s.Admin[id],
		Primary: s.Primaries[id.Pool] == id.Address,
	}
}

// BackendsOf returns a pool's backends, in their configured order and in the form that Select takes.
func (s *State) BackendsOf(p *config.Pool) []Backend {
	all := make([]Backend, len(p.Backends))
	for i, b := range p.Backends {
		all[i] = s.Backend(b.ID(p.Name), b.Weight, b.Backup)
	}
	return all
}

// HasPassed reports whether the backend has passed its check, and has not gone down since or been told to pass it again.
// It may be busy.
func (b Backend) HasPassed() bool {
	return (b.Health == terms.Up || b.Health == terms.Busy) && b.Recheck == ""
}

// Verdict is the first step of Select. It judges a backend without regard to the others of its pool.
func (b Backend) Verdict() Verdict {
	switch {
	case b.Admin.Disable:
		return Disabled
	case b.Admin.Drain:
		return Drained
	case b.Admin.WeightOr(b.Weight) <= 0:
		return ZeroWeight
	case b.Health == terms.Down:
		return Down
	case b.Health == terms.Busy:
		return Busy
	case b.Ejected:
		return Ejected
	}
	return Usable
}

// Selection is the result of Select. Its indices refer to the list of backends.
type Selection struct {
	Selected      []int     // the backends that get new traffic
	Healthy       []int     // eligible backends that are not down, busy or ejected; backups come last
	Verdicts      []Verdict // one for each backend
	TooFewUp      bool      // fewer backends are up than Policy.Panic requires
	IgnoresHealth bool      // too few are up, and no backup can help
}

// Availability ranks the pools in a split or in a chain of fallbacks. The first pool with the highest rank gets the
// traffic.
type Availability uint8

// These are the ranks, lowest first.
const (
	Unavailable Availability = iota // no backend is selected
	Degraded                        // only backends that are down, busy, ejected or entering service are selected
	Available
)

// Availability returns the rank of the pool.
func (s Selection) Availability() Availability {
	switch {
	case len(s.Healthy) > 0:
		return Available
	case len(s.Selected) > 0:
		return Degraded
	}
	return Unavailable
}

// Verdict is the reason why a backend gets new traffic, or why it gets none.
type Verdict uint8

// Backends with the first three verdicts get traffic.
const (
	Usable      Verdict = iota
	UsedInPanic         // down, busy or ejected, but used because too few backends are up
	LastResort          // busy, ejected or entering service, but used because no other backend is left

	Disabled
	Drained
	ZeroWeight
	Down
	Busy
	Ejected
	Unchecked       // the backend has to pass its check first
	Refused         // the backend has refused a connection, and has to pass its check again
	BehindUnchecked // a `balance: first` pool awaits an earlier backend's check
	Standby         // a `balance: first` pool is using another backend
	NotPrimary      // another backend is the pool's primary, so this one is unused even if healthy
	IdleBackup      // a backup that is not needed, because enough other backends are up
)

// GetsTraffic reports whether the backend may get new requests, connections and flows.
func (v Verdict) GetsTraffic() bool { return v <= LastResort }

// IsExcluded reports whether the backend gets no traffic on purpose, so that its health does not matter.
func (v Verdict) IsExcluded() bool { return v == Disabled || v == Drained || v == ZeroWeight }
