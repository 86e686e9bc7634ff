package main

import (
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
)

func TestTheListShowsHowManyWorkersEjectedABackend(t *testing.T) {
	for want, e := range map[string]*admin.Ejection{
		"up":                            nil,
		"up, ejected by 1 of 2 workers": {Workers: 1, Of: 2},
	} {
		if got := backendState(admin.Backend{State: "up", Ejected: e}); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
