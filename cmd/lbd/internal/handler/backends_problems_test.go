package handler

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/cmd/internal/admin"
)

func TestAnEmptyPoolIsAProblem(t *testing.T) {
	got := backendProblems([]admin.Pool{{Name: "a", Discover: "consul web"}, {Name: "b"}, {Name: "c", Backends: 1, Usable: 1}}, nil)
	if len(got) != 2 || !strings.HasPrefix(got[0].Text, "is empty: consul web") || got[1].Subject != "pool b" {
		t.Errorf("got %+v", got)
	}
}
