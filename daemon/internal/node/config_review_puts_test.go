package node

import (
	"slices"
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
)

func TestAnApplyConflictsWithAPutAlsoAfterATextWithoutTheFile(t *testing.T) {
	setWith := func(f api.File) *sharedfiles.Set {
		set, err := sharedfiles.New(map[string]api.File{"guests": f})
		if err != nil {
			t.Fatal(err)
		}
		return set
	}
	stale := []byte("10.0.0.1\n10.0.0.2")
	applied, put := setWith(api.File{Content: stale}), setWith(api.File{Content: []byte("10.0.0.1"), ByPut: true})
	then := withGuests(t, "guests")
	then.shared, then.contents = applied, map[string][]byte{"guests": stale}
	for want, newestFirst := range [][]*sharedfiles.Set{0: {nil, applied, put}, 1: {nil, put, applied}} {
		if got := undonePuts(running{}, then, slices.Values(newestFirst)); len(got) != want {
			t.Errorf("got %d conflicts, want %d", len(got), want)
		}
	}
}
