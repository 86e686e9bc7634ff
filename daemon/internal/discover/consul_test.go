package discover

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// instances is a response of Consul 1.22 without fields that lbd does not read.
const instances = `[
 {"Node": {"Node": "n1", "Address": "10.0.0.1", "Datacenter": "dc1"},
  "Service": {"ID": "web-1", "Service": "web", "Tags": ["prod"], "Address": "", "Port": 8080, "Weights": {"Passing": 1, "Warning": 1}},
  "Checks": [{"CheckID": "serfHealth", "Status": "passing"}]},
 {"Node": {"Node": "n2", "Address": "10.0.0.2", "Datacenter": "dc1"},
  "Service": {"ID": "web-2", "Service": "web", "Tags": ["prod"], "Address": "10.1.0.2", "Port": 8081, "Weights": {"Passing": 10, "Warning": 1}},
  "Checks": []}]`

func TestInstancesOfConsulAreFollowed(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel() // queries have a pause of a second
	r := newFakeRegistry(t)
	s := Open(config.Discovery{
		Consul: &config.ConsulService{Service: "web", Tag: []string{"prod", "v2"}, Datacenter: "east"}, URL: []string{r.URL},
	}).(Watcher)
	const query = "GET /v1/health/service/web?dc=east&tag=prod&tag=v2"
	r.responses <- response{request: query, header: "X-Consul-Index: 7", body: instances}
	answer, err := s.Find(t.Context())
	if got := textOf(answer.Backends); err != nil || got != "10.0.0.1:8080*1, 10.1.0.2:8081*10" {
		t.Fatalf("found %s, error %v", got, err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	steps := []struct {
		response
		want string
	}{
		{response{request: query + "&index=7&wait=1m0s", header: "X-Consul-Index: 9", body: "[]"}, ""}, // the service vanished
		{response{request: query + "&index=9&wait=1m0s", header: "X-Consul-Index: 4", body: instances},
			"10.0.0.1:8080*1, 10.1.0.2:8081*10"},
		{response{request: query + "&index=0&wait=1m0s", header: "X-Consul-Index: 4", body: "[]"}, ""}, // 4 was a lower index
		{response{request: query + "&index=4&wait=1m0s", header: "X-Consul-Index: 5", body: instances},
			"10.0.0.1:8080*1, 10.1.0.2:8081*10"},
	}
	for _, step := range steps {
		r.responses <- step.response
	}
	err = s.Watch(ctx, func(found Answer) {
		if got := textOf(found.Backends); got != steps[0].want {
			t.Errorf("after %s: found %q, want %q", steps[0].request, got, steps[0].want)
		}
		steps = steps[1:]
		if len(steps) == 0 {
			cancel()
		}
	})
	if err != nil && !errors.Is(err, context.Canceled) || len(steps) > 0 {
		t.Errorf("the watch ended with %v, %d steps are left", err, len(steps))
	}
}

func TestWrongInstancesOfConsulAreNamed(t *testing.T) {
	r := newFakeRegistry(t)
	s := Open(config.Discovery{Consul: &config.ConsulService{Service: "web"}, URL: []string{r.URL}})
	for body, want := range map[string]string{
		strings.Replace(instances, "8081", "0", 1):                "instance web-2: 10.1.0.2 has no port",
		strings.Replace(instances, "10.1.0.2", "web.internal", 1): `instance web-2: "web.internal" is not the IP address of a backend`,
		instances[:100]: "read the response of " + r.URL + ": unexpected EOF",
		`[{"Service": {"Port": "` + strings.Repeat("1", 99) + `"}}]`: "cannot unmarshal string",
	} {
		r.responses <- response{body: body}
		answer, err := s.Find(t.Context())
		if got := textOf(answer.Backends); err == nil && got != "10.0.0.1:8080*1" {
			t.Errorf("%s\nfound %s, want the other instance", body, got)
		}
		if err = errors.Join(append(answer.Skipped, err)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\nthe error is %v, want %s", body, err, want)
		}
	}
}

// The DNS of Consul 1.7 keeps an instance whose node has a warning, for example about a disk that is filling up.
func TestAWarningOfConsulKeepsAnInstance(t *testing.T) {
	r := newFakeRegistry(t)
	s := Open(config.Discovery{Consul: &config.ConsulService{Service: "web"}, URL: []string{r.URL}})
	for status, want := range map[string]string{"passing": ", 10.1.0.2:8081*10", "warning": ", 10.1.0.2:8081*1", "critical": ""} {
		r.responses <- response{body: strings.Replace(instances, "[]", `[{"Status": "`+status+`"}, {"Status": "passing"}]`, 1)}
		answer, err := s.Find(t.Context())
		if got := textOf(answer.Backends); err != nil || got != "10.0.0.1:8080*1"+want {
			t.Errorf("%s: found %s, error %v", status, got, err)
		}
	}
}

// Consul 1.11 and later send this header.
func TestAListThatTheACLsOfConsulHaveEmptiedIsAFailure(t *testing.T) {
	r := newFakeRegistry(t)
	s := Open(config.Discovery{Consul: &config.ConsulService{Service: "web"}, URL: []string{r.URL}})
	for body, fails := range map[string]bool{"[]": true, instances: false} {
		r.responses <- response{header: "X-Consul-Results-Filtered-By-ACLs: true", body: body}
		if _, err := s.Find(t.Context()); (err != nil) != fails || fails && !strings.Contains(err.Error(), "node:read") {
			t.Errorf("%s: the error is %v", body, err)
		}
	}
}
