package ban

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func oneRule() *config.ProtectSettings {
	return &config.ProtectSettings{IPv6Prefix: 64, Ban: []*config.BanRule{{Name: "logins", Responses: 20, For: time.Hour, MaxBanned: 0.25}}}
}

// visit reports a client as a worker does.
func (n *node) visit(client netip.Prefix, offends bool) {
	hash := sha256.Sum256(client.Addr().AsSlice())
	r := stats.BanReport{Active: []stats.SampledClient{{Address: client.Addr(), Rank: binary.BigEndian.Uint32(hash[:])}}}
	r.Active[0].Rank |= stats.ServedRank
	if offends {
		r.Active[0].Rank &^= stats.ServedRank
		r.Offenders = []stats.Offender{{Address: client.Addr(), Rule: "logins"}}
	}
	n.Judge(r, func(netip.Prefix) bool { return false })
}

// punish bans a client by a rule that never stops.
func (n *node) punish(client netip.Prefix, lasts time.Duration) {
	settings := oneRule()
	settings.Ban[0].For, settings.Ban[0].MaxBanned = lasts, 1
	n.SetRules(settings)
	n.visit(client, true)
}

func (n *node) enforced() (count int) {
	for _, b := range n.State().Bans {
		if b.Inactive == "" {
			count++
		}
	}
	return count
}

func TestABanEndsWithItsRule(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*config.ProtectSettings){
		"removal":         func(p *config.ProtectSettings) { p.Ban = nil },
		"dry run":         func(p *config.ProtectSettings) { p.Ban[0].DryRun = true },
		"more responses":  func(p *config.ProtectSettings) { p.Ban[0].Responses++ },
		"smaller clients": func(p *config.ProtectSettings) { p.IPv6Prefix = 128 },
	} {
		c, changed := newCluster(t, 2, defaultShares), oneRule()
		change(changed)
		author, other := c.nodes[0], c.nodes[1]
		want := func(when string, onAuthor, onOther int) {
			c.gossip(4 * time.Second)
			if author.enforced() != onAuthor || other.enforced() != onOther {
				t.Errorf("%s, %s: the nodes enforce %d and %d bans, want %d and %d",
					name, when, author.enforced(), other.enforced(), onAuthor, onOther)
			}
		}
		author.Add(network(1), c.now.Add(time.Hour), "", "an operator")
		author.visit(netip.MustParsePrefix("2001:db8::/64"), true)
		author.SetRules(oneRule())
		want("before", 2, 2)
		other.SetRules(changed)
		want("on one node", 2, 1)
		author.SetRules(changed)
		want("on both", 1, 1)
		author.SetRules(oneRule())
		other.SetRules(oneRule())
		want("after a rollback", 1, 1)
	}
}

// runBadDeploy draws a site whose users visit all nodes. A few scanners must be banned. Later half of the users or more exceed
// the rule, in any order and at any node, and none of them may stay banned.
func runBadDeploy(t *testing.T, seed uint64, settings *config.ProtectSettings) error {
	random := rand.New(rand.NewPCG(seed, 0))
	c, users := newCluster(t, 1+random.IntN(5), defaultShares), 15<<random.IntN(6)
	scanners := 1 + random.IntN(users/8)
	anyNode := func() *node { return c.nodes[random.IntN(len(c.nodes))] }
	browse := func() {
		c.gossip(4 * time.Second)
		for _, n := range c.nodes {
			n.SetRules(settings)
			for user := range users {
				n.visit(network(user), false)
			}
		}
		c.gossip(4 * time.Second)
	}
	check := func(when string, want int, stopped bool) error {
		problems := 0
		for _, n := range c.nodes {
			problems += len(n.Problems())
		}
		if bans := anyNode().enforced(); bans != want || (problems > 0) != stopped {
			return fmt.Errorf("seed %d, %d users, %d scanners, %d nodes: %s there are %d bans and %d problems",
				seed, users, scanners, len(c.nodes), when, bans, problems)
		}
		return nil
	}
	browse()
	for i := range scanners {
		anyNode().visit(network(users+i), true)
	}
	browse()
	if err := check("after the scans", scanners, false); err != nil {
		return err
	}
	c.now = c.now.Add(stopTime)
	browse()
	for _, user := range random.Perm(users)[random.IntN(users/2):] {
		anyNode().visit(network(user), true)
		if random.IntN(users) < 10 {
			c.gossip(2 * time.Second)
		}
	}
	browse()
	if err := check("after the deploy", scanners, true); err != nil {
		return err
	}
	c.now = c.now.Add(stopTime)
	anyNode().visit(network(users+scanners), true)
	browse()
	return check("after the stop", scanners+1, false)
}

func TestARuleBansScannersButStopsAtACrowd(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for seed := range uint64(testenv.Amount(40, 5)) {
		if err := runBadDeploy(t, seed, oneRule()); err != nil {
			t.Error(err)
		}
	}
	unbounded := oneRule()
	unbounded.Ban[0].MaxBanned = 1
	if runBadDeploy(t, 0, unbounded) == nil {
		t.Error("the test does not notice a rule that never stops")
	}
}

func TestARuleStopsForUsersButNotForGuessers(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		spared, hit       int
		wereServed, stops bool
	}{
		"guessers at night":                    {0, 7, false, false},
		"guessers on a small site":             {12, 7, false, false},
		"guessers that load a page first":      {12, 7, true, false},
		"a botnet":                             {12, 300, false, false},
		"a bad deploy on a small site":         {1, 6, true, true},
		"a bad deploy for a third of all":      {30, 15, true, true},
		"a site that has never served anybody": {0, 30, false, true},
	} {
		n := newCluster(t, 1, defaultShares).nodes[0]
		n.SetRules(oneRule())
		for i := range c.spared {
			n.visit(network(i), false)
		}
		for i := range c.hit {
			if c.wereServed {
				n.visit(network(c.spared+i), false)
			}
			n.visit(network(c.spared+i), true)
		}
		want := c.hit
		if c.stops {
			want = 0
		}
		if got := n.enforced(); got != want {
			t.Errorf("%s: %d clients are banned, want %d", name, got, want)
		}
	}
}
