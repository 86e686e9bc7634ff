package cluster

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func roster(c *Cluster) (text string) {
	for _, p := range c.Roster() {
		text += fmt.Sprintf("%s:%s ", p.Name, p.State)
	}
	return text
}

func TestARestartedNodeMissesTheMembersThatHaveNotLeft(t *testing.T) {
	n := newNetwork(t)
	has := func(want string) {
		t.Helper()
		n.eventually("the roster "+want, func(c *Cluster) bool { return roster(c) == want }, "a")
	}
	restartAlone := func() *node {
		n.kill("a")
		return n.start("a", func(o *Options) { o.Join = nil })
	}
	n.start("a")
	n.start("b")
	n.start("c")
	n.agree("a=4 b=4 c=4", "a", "b", "c")
	n.leave("c")
	has("a:alive b:alive c:left ")
	n.kill("c")
	n.kill("b")
	restartAlone()
	has("a:alive b:dead ")

	a := restartAlone()
	has("a:alive b:dead ")
	a.mu.Lock()
	b := a.identity.pins["b"]
	b.Missed = b.Missed.Add(-missedFor - time.Minute)
	a.identity.pins["b"], a.pinsChanged = b, true
	a.mu.Unlock()
	restartAlone()
	has("a:alive ")

	n.start("b")
	has("a:alive b:alive ")
	n.kill("b")
	restartAlone()
	has("a:alive b:dead ")
}

func (n *network) hasRoster(want string, names ...string) {
	n.t.Helper()
	n.eventually("the roster "+want, func(c *Cluster) bool { return roster(c) == want }, names...)
}

func TestANodeLearnsTheDeparturesThatItMissed(t *testing.T) {
	n := newNetwork(t)
	n.start("a")
	n.start("b")
	n.start("c")
	n.hasRoster("a:alive b:alive c:alive ", "a", "b", "c")
	n.leave("a")
	n.hasRoster("a:left b:alive c:alive ", "b", "c")
	n.kill("a")
	n.leave("c")
	n.hasRoster("a:left b:alive c:left ", "b")
	n.kill("c")
	n.start("a")
	n.hasRoster("a:alive b:alive ", "a")
}

func TestADismissedNodeHasLeftUntilItReturns(t *testing.T) {
	n := newNetwork(t)
	n.pace = brisk
	a := n.start("a")
	n.start("b")
	n.start("c")
	n.hasRoster("a:alive b:alive c:alive ", "a", "b")
	n.kill("c")
	n.hasRoster("a:alive b:alive c:dead ", "a", "b")

	a.mu.Lock()
	c := a.identity.pins["c"]
	a.mu.Unlock()
	a.learnDepartures([]departure{{"c", c.Key, c.Life - 1}, {"c", []byte("another key"), c.Life}})
	if strings.Contains(roster(a.Cluster), "left") {
		t.Fatal("the departure of an earlier process or of another key has an effect")
	}
	n.eventually("the dismissal", func(c *Cluster) bool {
		a.Dismiss("c") // b may look dead for a moment, and miss it
		return roster(c) == "a:alive b:alive c:left "
	}, "a", "b")
	n.start("c")
	n.hasRoster("a:alive b:alive c:alive ", "a", "b")
}

// It needs the drains of backends before it serves, and that is before its peers accept its new key.
func TestAReinstalledNodeGetsTheRecordsOfAPeerThatHasNotMetIt(t *testing.T) {
	n := newNetwork(t)
	n.pace.reclaim = time.Hour
	n.start("a")
	n.start("b")
	n.agree("a=4 b=4", "a", "b")
	n.kill("b")
	n.kill("a")
	if err := n.start("a").Publish("drains", []byte("app"), false); err != nil {
		t.Fatal(err)
	}
	n.start("b", func(o *Options) { o.IdentityFile = "" })
	n.eventually("the record", func(c *Cluster) bool { return len(c.Records("drains")) == 1 }, "b")
	if got := n.nodes["a"].Peers(); len(got) > 1 {
		t.Errorf("the peer has accepted the new key: %v", got)
	}
}
