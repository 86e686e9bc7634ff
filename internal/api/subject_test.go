package api

import (
	"testing"

	"github.com/cirque-lb/lb/internal/terms"
)

func TestASubjectNamesOnlyAnObjectOfItsOwnKind(t *testing.T) {
	id := terms.BackendID{Pool: "app", Address: "unix:/run/a b"}
	s := BackendSubject(id)
	if got, ok := s.Backend(); s != "backend app/unix:/run/a b" || !ok || got != id {
		t.Errorf("%q names the backend %+v", s, got)
	}
	if name, ok := AboutRouter.Named("core").Name(AboutRoute); ok || name != "" {
		t.Errorf("a router is the route %q", name)
	}
}
