package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/fabric"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// TestAPartitionOfAnyLengthHealsSoon cuts five nodes apart at random, for seconds and for
// minutes, with edits and a drain on every side. All nodes must have the same epoch,
// configuration and records well within the promised 15 s.
func TestAPartitionOfAnyLengthHealsSoon(t *testing.T) {
	testenv.SkipIfShort(t)
	const bound = 10 * time.Second
	seed := testenv.Seed()
	t.Logf("seed %d", seed)
	poll.OneProcessor(t)
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(seed, 0))
		f := &fabric.Fabric{}
		all := plugged(t, f, 5)
		healed(t, all, time.Minute)
		var worst time.Duration
		for round := range testenv.Amount(6, 2) {
			sides := map[string]int{}
			for _, c := range all {
				sides[c.Address().String()] = random.IntN(3)
			}
			f.Divide(sides)
			for range 3 {
				time.Sleep(time.Duration(random.Int64N(int64(10 * time.Second)))) // a record at a random moment
				if err := all[random.IntN(len(all))].Publish("mood", []byte(fmt.Sprint(round)), false); err != nil {
					t.Error(err)
				}
				all[random.IntN(len(all))].SetWeight(1 + random.IntN(3))
			}
			if round%3 == 0 {
				time.Sleep(time.Duration(random.Int64N(int64(20 * time.Minute)))) // long enough for memberlist to forget the dead members
			}
			f.Divide(map[string]int{})
			worst = max(worst, healed(t, all, bound))
		}
		t.Logf("agreed at most %v after a heal", worst)
	})
}

// After a short partition, UDP gossip can revive a member before a dial exchanges the epochs. Each side is a member of its own
// epoch, so none creates a new one, and both would reset the connections of the other until the next push/pull.
func TestAMemberThatReturnsGetsTheEpochsAtOnce(t *testing.T) {
	poll.OneProcessor(t)
	synctest.Test(t, func(t *testing.T) {
		f := &fabric.Fabric{}
		all := plugged(t, f, 2)
		healed(t, all, time.Minute)
		for round := range 20 {
			time.Sleep(10 * time.Second)
			f.Divide(map[string]int{all[round%len(all)].Address().String(): 1})
			time.Sleep(time.Second + time.Duration(round)*50*time.Millisecond)
			f.Divide(map[string]int{})
			poll.Until(time.Minute, 10*time.Millisecond, func() bool {
				return !slices.ContainsFunc(all, func(c *Cluster) bool { _, dead := c.reach(); return dead != nil })
			})
			healed(t, all, 500*time.Millisecond)
		}
	})
}

// TestADeadNodeIsSoonNoMember measures the time until the live nodes have an epoch without a
// dead one. New connections fail until then if their rows lead to the dead node.
func TestADeadNodeIsSoonNoMember(t *testing.T) {
	const bound = 2200 * time.Millisecond // 1.75 s to detect it, and the gossip about it
	seed := testenv.Seed()
	t.Logf("seed %d", seed)
	poll.OneProcessor(t)
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(seed, 0))
		f := &fabric.Fabric{}
		all := plugged(t, f, 3)
		healed(t, all, time.Minute)
		var worst time.Duration
		for range 30 {
			time.Sleep(10*time.Second + time.Duration(random.Int64N(int64(time.Second)))) // any moment between two probes
			i := random.IntN(len(all))
			dead, live := all[i], slices.Delete(slices.Clone(all), i, i+1)
			f.Divide(map[string]int{dead.Address().String(): 1})
			began := time.Now()
			for slices.ContainsFunc(live, func(c *Cluster) bool { return len(c.Epochs()[0].Members) == len(all) }) &&
				time.Since(began) < time.Minute {
				time.Sleep(10 * time.Millisecond)
			}
			worst = max(worst, time.Since(began))
			f.Divide(map[string]int{})
			healed(t, all, time.Minute)
		}
		if worst > bound {
			t.Errorf("a dead node was a member for %v, want at most %v", worst, bound)
		}
		t.Logf("a dead node was a member for at most %v", worst)
	})
}

// plugged starts n nodes with production timing, which run until the test ends.
func plugged(t *testing.T, f *fabric.Fabric, n int) (all []*Cluster) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for i := range n {
		name := string(rune('a' + i))
		at := netip.AddrPortFrom(self(name).Address, 7946)
		o := Options{Name: "test", Self: self(name), Bind: at, Keys: []Key{{1}}, Transport: f.Plug(at)}
		if i > 0 {
			o.Join = []string{all[0].Address().String()}
		}
		c, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, c)
		running.Go(func() { c.Run(ctx) })
		c.SetReady(true)
	}
	t.Cleanup(func() {
		cancel()
		for _, c := range all {
			if err := c.Close(); err != nil {
				t.Error(err)
			}
		}
		running.Wait()
		time.Sleep(time.Minute) // for the last probes of memberlist
	})
	return all
}

// healed waits until all nodes agree, and returns how long that took.
func healed(t *testing.T, all []*Cluster, bound time.Duration) time.Duration {
	t.Helper()
	last := ""
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		why := minds(all)
		if why != last && time.Since(began) > 3*time.Second {
			t.Logf("after %v: %s", time.Since(began), why)
			last = why
		}
		switch took := time.Since(began); {
		case why == "":
			return took
		case took > bound:
			t.Fatalf("%v after the heal: %s", took, why)
		}
	}
}

func minds(all []*Cluster) string {
	for _, c := range all {
		name := c.options.Self.Name
		if len(c.Epochs()) == 0 || !equalEpochs(c.Epochs()[0], all[0].Epochs()[0]) || len(c.Epochs()[0].Members) != len(all) {
			return fmt.Sprintf("%s has %s, a %s", name, lines(c.Epochs()), lines(all[0].Epochs()))
		}
		for _, m := range c.Peers() {
			if m.State != api.PeerAlive {
				return fmt.Sprintf("%s finds %s %s", name, m.Name, m.State)
			}
		}
		for _, author := range all {
			of := author.options.Self.Name
			if got, want := said(c, "mood", of), said(author, "mood", of); got != want {
				return fmt.Sprintf("%s has the record %q of %s, which published %q", name, got, of, want)
			}
		}
	}
	return ""
}
