package balance

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// timedPool is a monitor whose backends respond in turn, one every 5 ms.
type timedPool struct {
	Monitor
	backends []Candidate
	now      time.Duration
	ahead    int // see Outcome.Ahead
}

// newTimedPool returns a busy pool of two backends that have responded in 50 ms for a while.
func newTimedPool(firstWeight int) *timedPool {
	p := &timedPool{backends: candidates(firstWeight, 1), ahead: 1}
	p.Configure(Policy{}, p.backends)
	p.respond(10*time.Second, 50, 50)
	return p
}

// respond lets each backend respond with its latency, in milliseconds, for some time.
func (p *timedPool) respond(length time.Duration, latencies ...time.Duration) {
	for end := p.now + length; p.now < end; {
		for i, ms := range latencies {
			p.now += 5 * time.Millisecond
			p.Observe(p.backends[i].Stats, p.now, &Outcome{Latency: ms * time.Millisecond, Ahead: p.ahead})
		}
	}
}

func TestAGrowingQueueDoesNotBecomeTheBaseline(t *testing.T) {
	p := newTimedPool(1)
	for ms := time.Duration(50); ms < 3000; ms += 10 { // the queue of a pool at 110 % load
		p.respond(100*time.Millisecond, ms, ms)
		if got := p.IsOverloaded(); got && ms < 300 || !got && ms > 350 {
			t.Fatalf("at a latency of %d ms, IsOverloaded is %t", ms, got)
		}
	}
	p.respond(100*time.Millisecond, 50, 50)
	if p.IsOverloaded() {
		t.Error("the overload has outlasted the queue")
	}
}

func TestALastingSlowdownBecomesTheBaseline(t *testing.T) {
	p := newTimedPool(1)
	p.respond(time.Minute, 500, 500)
	if !p.IsOverloaded() {
		t.Error("ten times the latency counts as normal after only one minute")
	}
	p.respond(time.Minute, 500, 500)
	if p.IsOverloaded() {
		t.Error("the new latency still counts as an overload after two minutes")
	}
}

func TestASilentBackendBesideAFarFasterOneIsSuspendedUnlessItHadAQueue(t *testing.T) {
	for lastLatency, want := range map[time.Duration]bool{50: true, 2900: false} {
		p := newTimedPool(1)
		silent := p.backends[1].Stats
		p.respond(5*time.Second, 1, 50)
		p.respond(10*time.Millisecond, 1, lastLatency)
		for range 20 {
			p.respond(time.Second, 1)
			p.Observe(silent, p.now, &Outcome{Result: Abandoned, Latency: 3 * time.Second})
		}
		if got := silent.IsSuspended(); got != want {
			t.Errorf("after a last response in %d ms, IsSuspended is %t", lastLatency, got)
		}
	}
}

func TestSlowRequestsAtIdleBackendsAreNoOverload(t *testing.T) {
	p := newTimedPool(1)
	p.ahead = 0
	p.respond(time.Second, 500, 500)
	if p.IsOverloaded() {
		t.Error("the pool counts as overloaded")
	}
}

func TestASlowBackendIsAnOverloadIfItIsMostOfThePool(t *testing.T) {
	p := newTimedPool(19)
	p.respond(time.Second, 10_000, 50)
	if !p.IsOverloaded() {
		t.Error("the pool does not count as overloaded")
	}
}

func TestOnlyALevelLatencyIsAPlateau(t *testing.T) {
	for name, c := range map[string]struct {
		growth    float64       // seconds of latency per second
		sparedFor time.Duration // of the 60 s
		result    Result
		want      bool
	}{
		"a slow database":                       {want: true},
		"a queue at 105 % load":                 {growth: 0.05},
		"a queue that outlasts the clients":     {result: Abandoned},
		"a queue that the monitor keeps short":  {sparedFor: time.Minute},
		"a queue that may still be draining":    {sparedFor: 40 * time.Second},
		"a delay that has outlasted that queue": {sparedFor: 20 * time.Second, want: true},
	} {
		var p plateau
		for now := time.Duration(0); now < time.Minute; now += 10 * time.Millisecond {
			latency := 500*time.Millisecond + time.Duration(c.growth*float64(now))
			p.add(&Outcome{Result: c.result, Latency: latency}, now, now < c.sparedFor)
		}
		if got := p.level > 0; got != c.want {
			t.Errorf("%s has the level %v", name, p.level)
		}
	}
}

func TestAPlateauEndsWhenTheDatabaseRecovers(t *testing.T) {
	p := plateau{level: 500 * time.Millisecond}
	for now := time.Duration(0); now < time.Second; now += 10 * time.Millisecond {
		p.add(&Outcome{Latency: 50 * time.Millisecond}, now, true)
	}
	if p.level != 0 {
		t.Errorf("the level is still %v", p.level)
	}
}

func TestAFewImpatientClientsDoNotEndAPlateau(t *testing.T) {
	p := plateau{level: 500 * time.Millisecond}
	random := rand.New(rand.NewPCG(1, 0))
	for now := time.Duration(0); now < 10*time.Minute; now += 100 * time.Millisecond {
		o := Outcome{Latency: 500 * time.Millisecond}
		if random.IntN(20) == 0 {
			o.Result = Abandoned
		}
		p.add(&o, now, true)
	}
	if p.level == 0 {
		t.Error("the level is lost")
	}
}

func TestAGrowingQueueIsAnOverloadBeforeItsResponsesArrive(t *testing.T) {
	for name, c := range map[string]struct {
		ahead, behind int
		standing      int32 // of the other backend
		want          bool
	}{
		"a growing queue":                 {12, 24, suspended, true},
		"a constant queue":                {24, 24, suspended, false},
		"a few requests that coincide":    {1, 3, suspended, false},
		"a burst while no one is avoided": {12, 24, healthy, false},
	} {
		p := newTimedPool(1)
		p.setStanding(p.backends[1].Stats, c.standing)
		p.ahead = c.ahead
		p.respond(time.Second, 150) // half of the threshold
		p.Observe(p.backends[0].Stats, p.now+sampleEvery, &Outcome{Latency: 150 * time.Millisecond, Ahead: c.ahead, Behind: c.behind})
		if got := p.IsOverloaded(); got != c.want {
			t.Errorf("%s: IsOverloaded is %t", name, got)
		}
	}
}

func TestTheShareThatASuspendedBackendKeepsAfterTimeouts(t *testing.T) {
	for name, c := range map[string]struct {
		spared, recovered time.Duration // the seconds before and after the timeouts
		timeouts          int
		added             int // new backends
		want              float64
	}{
		"begins as the whole share":    {spared: 1, timeouts: 1000, want: 1},
		"is small after few timeouts":  {spared: 1, timeouts: 2, want: 0.2},
		"shrinks gradually":            {spared: 1, timeouts: 1000, recovered: 9, want: 0.5},
		"ends after 60 thresholds":     {spared: 1, timeouts: 1000, recovered: 18},
		"ends with a new backend":      {spared: 1, timeouts: 1000, added: 1},
		"is zero if the pool had room": {spared: 20, timeouts: 1000},
		"is zero if none was spared":   {timeouts: 1000},
		"is zero if nobody timed out":  {spared: 1},
	} {
		p := newTimedPool(1)
		if c.spared > 0 {
			p.setStanding(p.backends[1].Stats, suspended)
		}
		p.respond(c.spared*time.Second, 50)
		p.respond(time.Second, 2000) // the queue has grown
		p.setStanding(p.backends[1].Stats, suspended)
		for range c.timeouts {
			p.now += 5 * time.Millisecond
			p.Observe(p.backends[0].Stats, p.now, &Outcome{Result: Abandoned, Latency: 3 * time.Second, Ahead: 50})
		}
		p.respond(c.recovered*time.Second+500*time.Millisecond, 50)
		p.Configure(Policy{}, append(p.backends, candidates(1)[:c.added]...))
		got, random := 0.0, rand.New(rand.NewPCG(1, 0))
		for range 10_000 {
			if p.NeedsSuspended(random.Uint64()) {
				got += 1.0 / 10_000
			}
		}
		if math.Abs(got-c.want) > 0.05 {
			t.Errorf("%s: got %.2f, want %.2f", name, got, c.want)
		}
	}
}

func TestTheKeptShareEndsWithinFiveMinutesInASlowPool(t *testing.T) {
	var g giveBack
	g.set(1)
	g.advance(5*time.Minute, time.Minute, false, true)
	if g.share != 0 {
		t.Errorf("the share is still %.2f", g.share)
	}
}

// A share that outlived the change would end each new ejection at once.
func TestAPolicyThatMayEjectAllBackendsKeepsNoShare(t *testing.T) {
	p := newTimedPool(1)
	p.load.giveBack.set(1)
	p.Configure(Policy{MaxEjected: 1, Failures: 1, Eject: time.Minute}, p.backends)
	p.Observe(p.backends[1].Stats, p.now, &Outcome{Result: Failed})
	p.respond(time.Second, 50)
	if len(p.Ejected(p.now)) != 1 {
		t.Error("the failing backend is not ejected")
	}
}
