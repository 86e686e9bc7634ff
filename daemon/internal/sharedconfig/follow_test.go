package sharedconfig

import (
	"errors"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/etcdtest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestANodeFromAnotherClusterNeitherReplacesNorEditsTheDocument(t *testing.T) {
	testenv.SkipIfShort(t)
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
	old.mustAdd("d") // the head now has the higher number
	old.mustAdd("e")
	if head, err := moved.Head(t.Context()); err != nil || moved.runs().ContinuesIn(head) {
		t.Errorf("%+v counts as a later revision of %+v, error %v", head.Revision, moved.runs().Revision, err)
	}
	moved.set(func(l *Local) { *l = Local{} })
	s.agree("a", "c", "d", "e")
}

func TestANodeFromAnotherClusterDoesNotReplaceADocumentThatHasHadNoEditInTheStore(t *testing.T) {
	t.Parallel()
	url := etcdtest.Start(t)
	staging := newSite(t, url, 1).start()
	staging.nodes[0].mustAdd("x")
	staging.agree("x")

	s := newSite(t, url, 2)
	grown, moved := s.nodes[0], s.nodes[1]
	grown.local, moved.local = Local{Revision: inherited(3), Text: []byte("a")}, staging.nodes[0].runs()
	grown.start()
	s.until("the store has the document", func() bool { return !grown.runs().Revision.Generation.IsZero() })
	moved.start()
	s.until("the node has compared its document", func() bool { return moved.State().Compared })
	if head, err := grown.Head(t.Context()); err != nil || string(head.Text) != "a" {
		t.Errorf("the head is %q, error %v", head.Text, err)
	}
}

func TestADocumentThatHasHadNoEditInItsStoreMovesToAnotherOne(t *testing.T) {
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 1)
	m := s.nodes[0]
	m.local = Local{Revision: inherited(3), Text: []byte("a")}
	m.start()
	s.until("the store has the document", func() bool { return !m.runs().Revision.Generation.IsZero() })
	m.stop()
	s.wipe()
	m.start()
	m.mustAdd("b")
	s.agree("a", "b")
}
