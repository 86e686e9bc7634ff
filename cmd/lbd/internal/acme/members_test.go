package acme

import (
	"fmt"
	"testing"

	"github.com/cirque-lb/lb/config"
)

func TestAWitnessOwnsNoCertificateAndDelaysNoOrder(t *testing.T) {
	g := newGossip()
	n, witness := replicaIn(g, "edge"), replicaIn(g, "witness")
	c, err := config.Parse([]byte(`listeners: { tls: { bind: ":443", protocol: https, tls: { certificates: { acme: [a.example] } } } }`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	n.Applied(c, n.Files(c))
	witness.Applied(&config.Config{}, nil)
	n.store.accept([]Record{recordOf(1, 1, "issued")})
	for _, m := range []*Manager{n, witness, n} {
		m.exchange(t.Context(), nil)
	}
	for i := range 20 {
		if record := certificateKind + idOf(fmt.Sprint(i)); !n.owns(record) {
			t.Fatalf("the witness owns %s", record)
		}
	}
	if !n.replicas.membersKnown() || !n.answered() || len(n.replicas.living()) != 1 {
		t.Errorf("members known: %t, answered: %t, living: %v", n.replicas.membersKnown(), n.answered(), n.replicas.living())
	}
	if len(witness.store.List()) != 1 {
		t.Error("the witness has no copy of the record")
	}
}
