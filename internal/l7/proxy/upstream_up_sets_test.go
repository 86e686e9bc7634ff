package proxy

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestRequestsFollowTheBackendsThatHavePassedTheirCheck(t *testing.T) {
	t.Parallel()
	addresses := map[string]string{}
	for _, name := range []string{"a", "b"} {
		addresses[name] = startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n"+name)).addr
	}
	l := startLab(t, labOptions{}, strings.Replace(pool(addresses["a"], addresses["b"]), "app: {", "app: { check: { tcp: true },", 1))
	client := l.dial()
	for _, step := range []struct{ up, drained, want string }{{"a", "", "a"}, {"b", "", "b"}, {"a", "a", "b"},
		{"b", "b", "a"}, {"a", "b", "a"}} {
		l.proxy.SetState(state.State{
			Up:    map[string]state.AddressSet{"app": state.NewAddressSet(addresses[step.up])},
			Admin: map[terms.BackendID]state.Admin{{Pool: "app", Address: addresses[step.drained]}: {Drain: true}},
		})
		for range 8 {
			client.get("/").want(t, "200", step.want)
		}
	}
}
