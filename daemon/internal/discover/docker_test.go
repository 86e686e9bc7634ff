package discover

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

// twoContainers is a response of Docker 28 without fields that lbd does not read.
const twoContainers = `[
{"Id":"8f","Names":["/shop-1"],"Ports":[{"PrivatePort":80,"Type":"tcp"},{"IP":"0.0.0.0","PrivatePort":80,"PublicPort":8080,"Type":"tcp"},{"PrivatePort":53,"Type":"udp"}],
 "State":"running","Status":"Up 3 minutes (healthy)","HostConfig":{"NetworkMode":"shop_default"},
 "NetworkSettings":{"Networks":{"shop_default":{"IPAddress":"172.18.0.2","GlobalIPv6Address":""},"back":{"IPAddress":"172.19.0.2"}}}},
{"Id":"9a","Names":["/shop-2"],"Ports":[{"PrivatePort":81,"Type":"tcp"}],"HostConfig":{"NetworkMode":"default"},
 "NetworkSettings":{"Networks":{"bridge":{"IPAddress":"","GlobalIPv6Address":"fd00::3"}}}}]`

func TestContainersOfDockerAreFollowed(t *testing.T) {
	t.Parallel()
	r := newFakeRegistry(t)
	s := Open(config.Discovery{Docker: &config.DockerContainers{Label: "edge.pool=shop"}, URL: []string{r.URL}}).(Watcher)
	query := func(path, filters string) string { return "GET /v1.51" + path + "?filters=" + url.QueryEscape(filters) }
	list := func(running, notReady string) {
		r.responses <- response{request: query("/containers/json", `{"label":["edge.pool=shop"],"status":["running"]}`), body: running}
		r.responses <- response{body: notReady,
			request: query("/containers/json", `{"health":["starting","unhealthy"],"label":["edge.pool=shop"],"status":["running"]}`)}
	}
	const all = "172.18.0.2:80*1, [fd00::3]:81*1"
	list(twoContainers, "[]")
	answer, err := s.Find(t.Context())
	if got := textOf(answer.Backends); err != nil || got != all {
		t.Fatalf("found %s, error %v, want %s", got, err, all)
	}

	events := make(chan string, 9)
	r.responses <- response{
		request: query("/events",
			`{"event":["start","die","pause","unpause","health_status","connect","disconnect"],"type":["container","network"]}`),
		more: events,
	}
	list("[]", "[]")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	steps := []string{"", all, all} // twice after an event
	err = s.Watch(ctx, func(found Answer) {
		if got := textOf(found.Backends); len(steps) == 0 || got != steps[0] {
			t.Errorf("found %s with %d steps left", got, len(steps))
		} else {
			steps = steps[1:]
			if len(steps) == 0 {
				close(events)
				return
			}
		}
		list(twoContainers, "[]")
		if len(steps) < 2 {
			return
		}
		events <- `{"Type":"container","Action":"start","Actor":{"ID":"8f","Attributes":{"edge.pool":"shop"}}}`
	})
	if err != nil || len(steps) > 0 {
		t.Errorf("the watch ended with %v, %d steps are left", err, len(steps))
	}
}

func TestTheAddressOfAContainerIsFound(t *testing.T) {
	r := newFakeRegistry(t)
	one, _, _ := strings.Cut(strings.TrimPrefix(twoContainers, "["), ",\n{")
	for _, c := range []struct {
		settings        config.DockerContainers
		container, want string
	}{
		{config.DockerContainers{Network: "back", Port: 90}, one, "172.19.0.2:90*1"},
		{config.DockerContainers{Port: 90}, `{"HostConfig":{"NetworkMode":"host"}}`, "127.0.0.1:90*1"},
		{config.DockerContainers{Network: "front"}, one, "container shop-1: set network to one of its networks: back, shop_default"},
		{config.DockerContainers{}, strings.Replace(one, `53,"Type":"udp"`, `53,"Type":"tcp"`, 1),
			"container shop-1: it declares 2 TCP ports; set port"},
	} {
		c.settings.Label = "shop"
		r.responses <- response{body: "[" + c.container + "]"}
		r.responses <- response{body: "[]"}
		answer, err := Open(config.Discovery{Docker: &c.settings, URL: []string{r.URL}}).Find(t.Context())
		got := textOf(answer.Backends)
		if err != nil {
			t.Fatal(err)
		}
		for _, err := range answer.Skipped {
			got += err.Error()
		}
		if got != c.want {
			t.Errorf("%+v: got %q, want %q", c.settings, got, c.want)
		}
	}
}

func TestAContainerWithoutAUDPPortLeavesTheOthersInTheirPool(t *testing.T) {
	r := newFakeRegistry(t)
	r.responses <- response{body: strings.Replace(twoContainers, `{"PrivatePort":81,"Type":"tcp"}`, "", 1)}
	r.responses <- response{body: "[]"}
	answer, err := Open(config.Discovery{
		Docker: &config.DockerContainers{Label: "shop"}, UDP: true, URL: []string{r.URL},
	}).Find(t.Context())
	if got := textOf(answer.Backends); err != nil || got != "172.18.0.2:53*1" || len(answer.Skipped) != 1 {
		t.Errorf("found %s, skipped %v, error %v", got, answer.Skipped, err)
	}
}

// Podman selects only containers with a health check for any health filter, and its list does not show their health.
func TestContainersOfPodmanAreFoundUnlessTheirCheckHasNotPassed(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var list []string
		filters := r.URL.Query().Get("filters")
		for i, health := range []string{"", "healthy", "starting", "unhealthy"} {
			if !strings.Contains(filters, `"health"`) || strings.Contains(filters, `"`+health+`"`) {
				list = append(list, fmt.Sprintf(`{"Id":"%d","Status":"Up 8 seconds",
					"NetworkSettings":{"Networks":{"podman":{"IPAddress":"10.88.0.%[1]d"}}}}`, i+1))
			}
		}
		fmt.Fprintf(w, "[%s]", strings.Join(list, ","))
	}))
	defer api.Close()
	answer, err := Open(config.Discovery{Docker: &config.DockerContainers{Label: "shop", Port: 80}, URL: []string{api.URL}}).Find(t.Context())
	if got, want := textOf(answer.Backends), "10.88.0.1:80*1, 10.88.0.2:80*1"; err != nil || got != want {
		t.Errorf("found %s, error %v, want %s", got, err, want)
	}
}

func TestOnlyEventsOfContainersWithTheLabelCauseALookup(t *testing.T) {
	d := newDocker(config.Discovery{Docker: &config.DockerContainers{Label: "pool=shop"}})
	d.labelled = map[string]bool{"8f": true}
	for text, want := range map[string]bool{
		`{"Type":"network","Action":"connect","Actor":{"ID":"n1","Attributes":{"container":"8f","name":"edge"}}}`: true,
		`{"Type":"network","Action":"connect","Actor":{"ID":"n1","Attributes":{"container":"9a","name":"edge"}}}`: false,
		`{"Type":"container","Action":"start","Actor":{"ID":"9a","Attributes":{"pool":"shop"}}}`:                  true,
		`{"Type":"container","Action":"start","Actor":{"ID":"9a","Attributes":{"pool":"blog"}}}`:                  false,
		`{"Type":"container","Action":"die","Actor":{"ID":"8f","Attributes":{"name":"shop-1"}}}`:                  true,
	} {
		var e dockerEvent
		if err := json.Unmarshal([]byte(text), &e); err != nil || d.isForAnother(e) == want {
			t.Errorf("%s: want a lookup: %t; error %v", text, want, err)
		}
	}
}
