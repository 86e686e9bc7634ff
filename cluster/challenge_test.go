package cluster

import (
	"path/filepath"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// The timing of these tests sends no probes, so no node looks dead.

func TestAHostThatIsReinstalledBeforeItsDeathIsDetectedGetsItsName(t *testing.T) {
	testenv.SkipIfShort(t)
	n := newNetwork(t)
	n.start("a")
	at := n.start("b").Address()
	n.agree("a=4 b=4", "a", "b")
	n.kill("b")
	b := n.start("b", func(o *Options) { o.Bind, o.IdentityFile = at, filepath.Join(n.dir, "new.identity") })
	if err := b.Publish("mood", []byte("new"), false); err != nil {
		t.Fatal(err)
	}
	n.eventually("the record of the new identity", func(c *Cluster) bool { return len(c.Records("mood")) == 1 }, "a")
}

func TestTheHolderOfANameEndsAContest(t *testing.T) {
	n := newNetwork(t)
	a, b, c := n.start("a"), n.start("b"), n.start("c")
	n.agree("a=4 b=4 c=4", "a", "b", "c")
	c.mu.Lock()
	claim := c.identity.seal(c.metadataContext("b", b.Address()),
		plainJSON(signedMetadata{Seq: c.identity.next(), Key: c.identity.public()}))
	c.mu.Unlock()
	if err := a.verifyMetadata("b", b.Address(), claim); err != errForged {
		t.Fatalf("the claim of another key: %v", err)
	}
	n.eventually("the reply to the challenge", func(c *Cluster) bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return len(c.challenges) == 0
	}, "a")
}
