package daemon

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestBackendsAreAddedDrainedAndRemovedByName(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	address := terms.BackendID{Pool: "app", Address: s.pool[0]}
	s.pool[0] = strings.Replace(s.pool[0], "127.0.0.1", "localhost", 1)
	name := terms.BackendID{Pool: "app", Address: s.pool[0]}
	s.configure("")
	s.start()
	s.answers("", "0\n 1\n")

	client := admin.Dial(s.socket())
	drain := func(id terms.BackendID, on bool) error {
		return client.SetBackendOverride(t.Context(), api.BackendOverride{ID: id, Drain: &on}, api.ChangeOptions{})
	}
	edit := func(action string, id terms.BackendID) error {
		_, err := client.EditBackend(t.Context(), api.BackendEdit{Action: action, ID: id}, api.ChangeOptions{})
		return err
	}
	want := func(err error, backends string) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		s.answers("", backends)
	}
	want(drain(name, true), "1\n")
	if drain(address, false) == nil {
		t.Error("the drain of the name was cancelled for its address")
	}
	want(drain(name, false), "0\n 1\n")

	_, err := client.Adopt(t.Context(), api.ChangeOptions{})
	want(err, "0\n 1\n")
	if edit("remove", address) == nil {
		t.Error("the address of a name was removed")
	}
	want(edit("remove", name), "1\n")
	want(edit("add", name), "0\n 1\n")
}
