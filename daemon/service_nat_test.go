package daemon

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
)

func TestANATServiceCountsItsFlowsForDrains(t *testing.T) {
	t.Parallel()
	f := newField(t)
	f.configureServices([]fieldService{{"nat", "192.0.2.99", "tcp", "nat", "near"}}, 7) // a VIP that the agents lack
	f.startEdge()
	c, err := f.dial("tcp", "192.0.2.99")
	f.check(err)
	f.order("near/10.9.0.2:7", true)
	f.order("near/10.9.1.2:7", true)
	f.check(c.echo())
	f.awaitFlows(1)
	c.Close()
	f.awaitFlows(0)
}

func (f *field) awaitFlows(want int) {
	f.until(fmt.Sprintf("the service and its backends have %d flows", want), func() bool {
		var services []admin.Service
		var backends []admin.Backend
		for path, into := range map[string]any{"services": &services, "backends": &backends} {
			r, err := f.admin().Get("http://lbd/v1/" + path)
			f.check(err)
			f.check(json.NewDecoder(r.Body).Decode(into))
			r.Body.Close()
		}
		active := 0
		for _, b := range backends {
			active += b.Active
		}
		return active == want && services[0].Flows == want && services[0].SourcePorts > 0
	})
}
