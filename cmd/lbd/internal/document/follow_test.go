package document

import (
	"errors"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/etcdtest"
)

func TestANodeFromAnotherClusterNeitherReplacesNorEditsTheDocument(t *testing.T) {
	t.Parallel()
	url := etcdtest.Start(t)
	staging := newSite(t, url, 1).start()
	for _, word := range []string{"x", "y", "z"} {
		staging.nodes[0].mustAdd(word)
	}
	staging.agree("x", "y", "z")

	s := newSite(t, url, 2)
	old, moved := s.nodes[0], s.nodes[1]
	old.start()
	old.mustAdd("a")
	moved.set(func(l *Local) { *l = staging.nodes[0].runs() })
	moved.start()
	s.until("the node has compared its document", func() bool { return moved.State().Compared })
	if _, err := moved.add("b"); !errors.Is(err, ErrUnrelated) {
		t.Fatalf("an edit on the node returns %v", err)
	}
	want := []api.NodeResult{{Node: "n2", State: api.EditRejected, Detail: ErrUnrelated.Error()}}
	if got := old.Await(t.Context(), old.mustAdd("c").Revision); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	moved.set(func(l *Local) { *l = Local{} })
	s.agree("a", "c")
}
