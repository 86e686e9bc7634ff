package proxy

import (
	"errors"
	"testing"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

func TestARequestThatBeganBeforeADrainAvoidsTheBackend(t *testing.T) {
	t.Parallel()
	var picked l7.Local[bool]
	first := func(s *l7.Session) (*l7.Backend, error) {
		if seen := picked.Of(s); !*seen { // as if the drain came just after the filter had looked
			*seen = true
			return s.Pool.Backends[0], nil
		}
		for b := range s.Backends(s.Pool) {
			return b, nil
		}
		return nil, errors.New("no usable backend")
	}
	for name, c := range map[string]struct {
		pick   func(*l7.Session) (*l7.Backend, error)
		reload bool
	}{
		"in the same configuration":    {},
		"in an earlier configuration":  {reload: true},
		"with a backend from a filter": {pick: first},
	} {
		t.Run(name, func(t *testing.T) {
			const requests = 8
			waiting, release := make(chan bool), make(chan bool)
			wait := l7.Filter{Blocking: true, Request: func(*l7.Session) (*l7.Response, error) {
				waiting <- true
				<-release
				return nil, nil
			}}
			a, b := startOrigin(t, respondWith(ok)), startOrigin(t, respondWith(ok))
			document := routed("filters: [ { wait: {} }, { pick: {} } ]", a.addr, b.addr)
			l := startLab(t, labOptions{filters: map[string]l7.Filter{"wait": wait, "pick": {Pick: c.pick}}}, document)
			var clients []*peer
			for range requests {
				clients = append(clients, l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n"))
				<-waiting
			}
			if c.reload {
				l.configure(document)
			}
			l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "app", Address: a.addr}: {Drain: true}}})
			close(release)
			for _, c := range clients {
				c.response().want(t, "200", "ok")
			}
			for _, load := range l.proxy.Stats().Backends {
				if want := map[string]uint64{a.addr: 0, b.addr: requests}[load.ID.Address]; load.Requests != want {
					t.Errorf("%s got %d requests, want %d", load.ID, load.Requests, want)
				}
			}
		})
	}
}
