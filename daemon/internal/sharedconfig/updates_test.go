package sharedconfig

import (
	"fmt"
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/etcdtest"
)

func TestUpdatesOfFilesTakeNoPlaceInTheHistory(t *testing.T) {
	t.Parallel()
	n := newSite(t, etcdtest.Start(t), 1).nodes[0]
	n.keyed(1)
	first, _ := n.commitFile(t, 10)
	update := func(i int) {
		set, err := sharedfiles.New(map[string]api.File{"list": {Content: fmt.Append(nil, i)}})
		if err == nil {
			_, err = n.Edit(t.Context(), Request{Updates: true}, func(a *Attempt) error {
				a.Files = set
				return a.Commit(t.Context(), a.Head.Text)
			})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for i := range keptTexts + 5 {
		update(i)
	}
	all, err := n.History(t.Context())
	if err != nil || len(all) != 2 || !all[0].Continues(first.Generation.String()) {
		t.Fatalf("the history is %v, error %v", all, err)
	}
	if _, err := n.Files(t.Context(), all[1]); err != nil {
		t.Errorf("the files of the edit: %v", err)
	}
	for i := range keptTexts {
		if _, err := n.text(t.Context(), n.site.admin, all[1]); err != nil {
			t.Fatalf("after %d more edits: %v", i, err)
		}
		n.mustAdd(fmt.Sprint(i))
		update(i)
	}
	if _, err := n.Text(t.Context(), all[1]); err == nil {
		t.Error("the store keeps more texts than its limit")
	}
	if head, err := n.Head(t.Context()); err != nil || head.Continues(all[0].Generation.String()) {
		t.Errorf("the head %v hides the edits since %s; error %v", head.Entry, all[0].Generation, err)
	}
}
