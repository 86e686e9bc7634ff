package discover

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

// shopSlice has the form in which API servers send an endpoint slice (discovery.k8s.io/v1), without
// fields that lbd does not read.
const shopSlice = `{"metadata":{"name":"shop-x7k2p","namespace":"prod","resourceVersion":"4711","labels":{"kubernetes.io/service-name":"shop"}},
"addressType":"IPv4","endpoints":[
{"addresses":["10.244.1.5"],"conditions":{"ready":true,"serving":true,"terminating":false},"nodeName":"n1"},
{"addresses":["10.244.2.7"],"conditions":{"ready":false,"serving":true,"terminating":true}},
{"addresses":["10.244.3.9"],"conditions":{"ready":false,"serving":false,"terminating":false}},
{"addresses":["10.244.4.1"],"conditions":{}}],
"ports":[{"name":"http","port":8080,"protocol":"TCP"},{"name":"dns","port":53,"protocol":"UDP"},{"name":"metrics","port":9090,"protocol":"TCP"}]}`

func sliceList(items ...string) string {
	return `{"kind":"EndpointSliceList","apiVersion":"discovery.k8s.io/v1","metadata":{"resourceVersion":"4720"},"items":[` +
		strings.Join(items, ",") + `]}`
}

func TestEndpointsOfKubernetesAreFollowed(t *testing.T) {
	t.Parallel()
	r := newFakeRegistry(t)
	s := Open(config.Discovery{
		Kubernetes: &config.KubernetesService{Service: "shop", Namespace: "prod", Port: "http"},
		URL:        []string{r.URL}, TokenFile: writeFile(t, "secret\n"),
	}).(Watcher)
	const list = "GET /apis/discovery.k8s.io/v1/namespaces/prod/endpointslices?labelSelector=kubernetes.io%2Fservice-name%3Dshop"
	const first = "10.244.1.5:8080*1, 10.244.2.7:8080*1 backup, 10.244.4.1:8080*1"
	r.responses <- response{request: list, token: "Bearer secret", body: sliceList(shopSlice)}
	answer, err := s.Find(t.Context())
	if got := textOf(answer.Backends); err != nil || got != first {
		t.Fatalf("found %s, error %v, want %s", got, err, first)
	}

	// A pod is ready in another slice, then its old slice ends.
	other := strings.NewReplacer("shop-x7k2p", "shop-abcde", "10.244.1.5", "10.244.2.7",
		`"10.244.2.7"],"conditions":{"ready":false`, `"10.244.9.9"],"conditions":{"ready":false`).Replace(shopSlice)
	change := func(kind, object string) string { return fmt.Sprintf(`{"type":%q,"object":%s}`+"\n", kind, object) }
	changes := make(chan string, 9)
	r.responses <- response{request: list + "&watch=1&resourceVersion=4720", token: "Bearer secret", more: changes}
	steps := []struct{ want, next string }{
		{first, change("ADDED", other)},
		{"10.244.1.5:8080*1, 10.244.2.7:8080*1, 10.244.4.1:8080*1, 10.244.9.9:8080*1 backup",
			change("BOOKMARK", `{"metadata":{"resourceVersion":"5000"}}`) + change("DELETED", shopSlice)},
		{"10.244.2.7:8080*1, 10.244.4.1:8080*1, 10.244.9.9:8080*1 backup",
			change("ERROR",
				`{"kind":"Status","status":"Failure","message":"too old resource version: 1 (2)","reason":"Expired","code":410}`)},
	}
	err = s.Watch(t.Context(), func(found Answer) {
		if got := textOf(found.Backends); len(steps) == 0 || got != steps[0].want {
			t.Errorf("found %s with %d steps left", got, len(steps))
			return
		}
		changes <- steps[0].next
		steps = steps[1:]
	})
	if err != nil || len(steps) > 0 {
		t.Errorf("the watch ended with %v, %d steps are left", err, len(steps))
	}
}

func TestThePortOfAServiceIsFound(t *testing.T) {
	r := newFakeRegistry(t)
	for _, c := range []struct{ port, slice, want string }{
		{"9090", shopSlice, "10.244.1.5:9090*1"},
		{"", strings.Replace(shopSlice, `,"protocol":"TCP"}]`, `,"protocol":"SCTP"}]`, 1), "10.244.1.5:8080*1"},
		{"", shopSlice, "endpoint slice shop-x7k2p: the service has the ports http, metrics; set port to one of them"},
		{"web", shopSlice,
			"endpoint slice shop-x7k2p: the service has no TCP or UDP port web; it has http (TCP), dns (UDP), metrics (TCP)"},
		{"dns", shopSlice, "10.244.1.5:53*1"},
		{"53", strings.Replace(shopSlice, "9090", "53", 1), "10.244.1.5:53*1"},
		{"http", `{"metadata":{"name":"a"},"endpoints":[{"addresses":["10.0.0.1"]}],"ports":null}`,
			"endpoint slice a: it has no port; check that the pods have the targetPort of the service"},
		{"web", `{"metadata":{"name":"a"},"endpoints":[{"addresses":["10.0.0.1"],"conditions":{"ready":false}}],"ports":[{"port":80}]}`, ""},
	} {
		s := Open(config.Discovery{Kubernetes: &config.KubernetesService{Service: "shop", Port: c.port}, URL: []string{r.URL}})
		r.responses <- response{body: sliceList(c.slice)}
		answer, err := s.Find(t.Context())
		got, _, _ := strings.Cut(textOf(answer.Backends), ",")
		if err != nil {
			t.Fatal(err)
		}
		for _, err := range answer.Skipped {
			got += err.Error()
		}
		if got != c.want {
			t.Errorf("port %q: got %q, want %q", c.port, got, c.want)
		}
	}
}

func TestAnUnusableEndpointOrSliceLeavesTheOthersInTheirPool(t *testing.T) {
	r := newFakeRegistry(t)
	r.responses <- response{body: sliceList(strings.Replace(shopSlice, "10.244.2.7", "db.example", 1),
		`{"metadata":{"name":"a"},"endpoints":[{"addresses":["10.0.0.1"]}],"ports":[{"port":9,"protocol":"SCTP"}]}`)}
	d := config.Discovery{Kubernetes: &config.KubernetesService{Service: "shop"}, UDP: true, URL: []string{r.URL}}
	answer, err := Open(d).Find(t.Context())
	if got := textOf(answer.Backends); err != nil || got != "10.244.1.5:53*1, 10.244.4.1:53*1" || len(answer.Skipped) != 2 {
		t.Errorf("found %s, skipped %v, error %v", got, answer.Skipped, err)
	}
}

func TestAPodUsesItsOwnAccount(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "fd00::1")
	t.Setenv("KUBERNETES_SERVICE_PORT", "443")
	k := Open(config.Discovery{Kubernetes: &config.KubernetesService{Service: "shop"}}).(*kubernetes)
	if k.api.urls[0] != "https://[fd00::1]:443" || k.api.token != podFiles+"token" || k.api.files[0] != podFiles+"ca.crt" {
		t.Errorf("the API is %+v", k.api)
	}
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := Open(config.Discovery{Kubernetes: &config.KubernetesService{Service: "shop"}}).Find(ctx)
	if err == nil || errors.Is(err, context.Canceled) {
		t.Errorf("outside of a pod, the error is %v", err)
	}
}
