package acme

import (
	"fmt"
	"math"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestAWitnessOwnsNoCertificateAndDelaysNoOrder(t *testing.T) {
	g := newGossip()
	n, witness := replicaIn(g, "edge"), replicaIn(g, "witness")
	c, err := config.Parse([]byte(`listeners: { tls: { bind: ":443", protocol: https, tls: { certificates: { acme: [a.example] } } } }`),
		config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	n.Applied(c, n.Files(c))
	witness.Applied(&config.Config{}, nil)
	n.storage.accept([]Record{recordOf(1, 1, "issued")})
	for _, m := range []*Manager{n, witness, n} {
		m.exchange(t.Context(), nil)
	}
	for i := range 20 {
		if record := certificateKind + idOf(fmt.Sprint(i)); !n.owns(record) {
			t.Fatalf("the witness owns %s", record)
		}
	}
	if !n.replicas.membersKnown() || !n.answered() || len(n.replicas.live()) != 1 {
		t.Errorf("members known: %t, answered: %t, live: %v", n.replicas.membersKnown(), n.answered(), n.replicas.live())
	}
	if len(witness.storage.List()) != 1 {
		t.Error("the witness has no copy of the record")
	}
}

// The first configuration of a cluster reaches all nodes at once, and each still has the passive states of the others.
func TestNodesThatGetTheirFirstListenersTogetherAgreeOnTheOwner(t *testing.T) {
	g, empty, first := newGossip(), &config.Config{}, &config.Config{Listeners: []*config.Listener{{}}}
	a, b := replicaIn(g, "a"), replicaIn(g, "b")
	apply := func(c *config.Config, nodes ...*Manager) {
		for _, m := range nodes {
			m.Applied(c, nil)
			m.exchange(t.Context(), c)
		}
	}
	apply(empty, a, b, a)
	if a.replicas.passive.IsZero() {
		t.Fatal("the node has not noted that it is passive")
	}
	a.replicas.passive = time.Now().Add(time.Hour) // activationTime does not end
	apply(first, a)
	if a.replicas.membersKnown() {
		t.Error("the node orders as if it were alone")
	}
	apply(first, b, a)
	if !a.replicas.membersKnown() {
		t.Error("the node waits although no peer is passive")
	}
}

func TestAnOrderWaitsForANodeThatHasJustStarted(t *testing.T) {
	g, c := newGossip(), &config.Config{Listeners: []*config.Listener{{}}}
	ready := func(name string) *Manager {
		m := replicaIn(g, name)
		m.Applied(c, map[string][]byte{config.ACMEFile: m.answersFor(c)})
		m.exchange(t.Context(), c)
		return m
	}
	first := ready("first")
	g.revive("second")
	if first.answered() {
		t.Error("the validation begins before the second node has published its state")
	}
	ready("second")
	if !first.answered() {
		t.Error("the validation waits although both nodes answer")
	}
}

func TestAnOrderIsRepeatedAtOnceAfterANodeHasJoined(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r := newRack(t, "a.example")
	challenged, joined := make(chan bool), make(chan bool)
	var first sync.Once
	var token string
	r.answer = func(_ http.ResponseWriter, q *http.Request) bool {
		first.Do(func() { token = q.URL.Path; close(challenged); <-joined })
		return q.URL.Path == token // the new node has no answer yet
	}
	r.start("one")
	<-challenged
	r.start("two")
	close(joined)
	r.until("the order ends", func() bool { return r.serving() || len(r.noted("certificate.failed")) > 0 })
	if failed := r.noted("certificate.failed"); len(failed) > 0 {
		t.Error(failed)
	}
}

func TestAnOrderChangesToTheOlderAccountOfAnotherNode(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	ordered, replaced := make(chan bool), make(chan bool)
	var first sync.Once
	r.intercept(func(_ http.ResponseWriter, q *http.Request) bool {
		if strings.HasSuffix(q.URL.Path, "/order-plz") {
			first.Do(func() { close(ordered); <-replaced })
		}
		return false
	})
	r.start("one")
	<-ordered
	key := newKey()
	thumbprint, _ := (&acme.Account{PrivateKey: key}).Thumbprint()
	older := account{Key: string(encodeKey(key)), Thumbprint: thumbprint}
	err := r.nodes[0].storage.save(accountKind+accountID(&r.config.ACME), math.MaxInt64, time.Now().Add(keepAccount), older)
	close(replaced)
	if err != nil {
		t.Fatal(err)
	}
	r.until("the order ends", func() bool { return r.serving() || len(r.noted("certificate.failed")) > 0 })
	if failed := r.noted("certificate.failed"); len(failed) > 0 {
		t.Error(failed)
	}
}
