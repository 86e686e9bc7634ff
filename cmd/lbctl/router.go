package main

import (
	"github.com/cirque-lb/lb/internal/api"
)

// routerTable lists the sessions with routers.
func routerTable(all []api.BGPPeer) *table {
	t := &table{heads: []string{"ROUTER", "AS", "SESSION", "SINCE", "ROUTES", "BFD", "ERROR"}}
	for _, r := range all {
		t.add(r.Name(), r.Name(), r.AS, r.State, age(r.Since), len(r.VIPs), r.BFD, r.Error)
	}
	return t
}
