package discover

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/etcdtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// patience bounds the wait for a real server, also on a busy machine.
const patience = time.Minute

// startServer runs a program until the test ends, and waits until isReady returns true.
func startServer(t *testing.T, isReady func() bool, program string, arguments ...string) {
	t.Helper()
	log, err := os.Create(t.TempDir() + "/log")
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	server := exec.CommandContext(t.Context(), program, arguments...)
	server.Stdout, server.Stderr = log, log
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	running, ended := context.WithCancel(context.Background())
	go func() {
		server.Wait()
		ended()
	}()
	t.Cleanup(func() { <-running.Done() })
	if !poll.Until(patience, 100*time.Millisecond, func() bool { return running.Err() != nil || isReady() }) || running.Err() != nil {
		text, _ := os.ReadFile(log.Name())
		t.Fatalf("%s does not start:\n%s", program, text)
	}
}

func TestARealConsulAgentIsReadInFull(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.NeedPrograms(t, "consul")
	t.Parallel()
	const instances, pools = 120, 230 // more than fit a UDP response, and more than the agent accepts connections
	type object = map[string]any
	var services []object
	for i := range instances {
		services = append(services, object{"name": "shop", "id": fmt.Sprint("shop", i), "address": fmt.Sprint("10.0.1.", i+1), "port": 80})
	}
	for i, status := range []string{"passing", "warning", "critical"} {
		services = append(services, object{"name": "cart", "id": status, "address": fmt.Sprint("10.0.2.", i+1), "port": 80,
			"weights": object{"passing": 1, "warning": 0}, "check": object{"ttl": "1h", "status": status}})
	}
	api, dns := porttest.Free(t), porttest.Free(t)
	settings, _ := json.Marshal(object{"disable_update_check": true, "services": services,
		"ports": object{"http": api, "dns": dns, "server": porttest.Free(t), "serf_lan": porttest.Free(t), "serf_wan": -1, "grpc": -1}})
	source := func(service string) config.Discovery {
		return config.Discovery{Consul: &config.ConsulService{Service: service}, URL: []string{fmt.Sprint("http://127.0.0.1:", api)}}
	}
	count := func(s Source) int {
		found, _ := s.Find(t.Context())
		return len(found.Backends)
	}
	startServer(t, func() bool { return count(Open(source("shop"))) == instances && count(Open(source("cart"))) == 2 },
		"consul", "agent", "-server", "-bootstrap", "-bind=127.0.0.1", "-node=n", "-data-dir", t.TempDir(),
		"-config-format=json", "-config-file", writeFile(t, string(settings)))

	t.Run("an instance with weight 0 is a backup", func(t *testing.T) {
		if got, _, err := find(t, Open(source("cart"))); got != "10.0.2.1:80*1, 10.0.2.2:80*1 backup" {
			t.Errorf("found %s, %v", got, err)
		}
	})
	t.Run("the host's resolver gets the records that do not fit UDP", func(t *testing.T) {
		h := newHosts(config.Discovery{DNS: "shop.service.consul.:80"})
		h.lookup = hostLookup(func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, fmt.Sprint("127.0.0.1:", dns))
		})
		if !poll.Until(patience, time.Second, func() bool { return count(h) == instances }) {
			t.Errorf("found %d of %d instances", count(h), instances)
		}
	})
	t.Run("sources share their connections", func(t *testing.T) {
		var all []config.Discovery
		for i := range pools {
			all = append(all, source(fmt.Sprint("s", i)))
		}
		s := New(Options{})
		defer s.Close()
		s.Await(t.Context(), all)
		for _, status := range s.Sources() {
			if status.Failures > 0 {
				t.Fatalf("%s: %v", status.Name, status.Err)
			}
		}
	})
}

func TestARealKubernetesServiceIsFollowed(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.NeedPrograms(t, "kube-apiserver")
	t.Parallel()
	dir, ca, port := t.TempDir(), certtest.New("kubernetes"), porttest.Free(t)
	if err := ca.Issue(time.Hour, "api", "127.0.0.1").Write(dir, "api"); err != nil {
		t.Fatal(err)
	}
	d := config.Discovery{Kubernetes: &config.KubernetesService{Service: "shop"}, URL: []string{fmt.Sprint("https://127.0.0.1:", port)},
		CA: writeFile(t, string(ca.PEM())), TokenFile: writeFile(t, "secret")}
	admin := newRegistry(d)
	admin.header = http.Header{"Content-Type": {"application/apply-patch+yaml"}}
	if err := admin.load(); err != nil {
		t.Fatal(err)
	}
	// apply creates or replaces the slice for one IP version. Each address is followed by its pod's name.
	apply := func(family, ports string, ready bool, pods ...string) bool {
		var endpoints []string
		for _, pod := range pods {
			address, name, _ := strings.Cut(pod, " ")
			endpoints = append(endpoints, fmt.Sprintf(`{addresses: [%q], targetRef: {kind: Pod, name: %s}, conditions: {ready: %t}}`,
				address, name, ready))
		}
		name := strings.ToLower(family)
		body := fmt.Appendf(nil, `{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: %s, ports: [%s], endpoints: [%s], `+
			`metadata: {name: %s, labels: {kubernetes.io/service-name: shop}}}`, family, ports, strings.Join(endpoints, ", "), name)
		req, _ := admin.request(t.Context(), http.MethodPatch,
			d.URL[0]+"/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/"+name+"?fieldManager=test", body)
		res, err := admin.client.Do(req)
		return err == nil && res.Body.Close() == nil && res.StatusCode/100 == 2
	}
	const onePort, twoPorts = "{name: http, port: 80}", "{name: http, port: 80}, {name: metrics, port: 90}"
	startServer(t, func() bool { return apply("IPv4", onePort, true, "10.1.0.1 a") }, "kube-apiserver",
		"--etcd-servers", etcdtest.StartWithGateway(t), "--bind-address=127.0.0.1", fmt.Sprint("--secure-port=", port),
		"--advertise-address=192.0.2.1", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/24",
		"--tls-cert-file", dir+"/api.pem", "--tls-private-key-file", dir+"/api.key",
		"--token-auth-file", writeFile(t, "secret,admin,1,system:masters\n"), "--service-account-issuer=https://kubernetes.test",
		"--service-account-key-file", dir+"/api.pem", "--service-account-signing-key-file", dir+"/api.key")

	s := New(Options{})
	defer s.Close()
	s.Follow([]config.Discovery{d})
	expect := func(applied bool, want, failure string) {
		t.Helper()
		var got string
		if !applied || !poll.Until(patience, 20*time.Millisecond, func() bool {
			got = fmt.Sprint(textOf(s.Found(d)), "; ", s.Sources()[0].Err)
			return strings.HasPrefix(got, want+"; "+failure)
		}) {
			t.Fatalf("applied: %t; got %s, want %s; %s", applied, got, want, failure)
		}
	}
	const pods = "10.1.0.1:80*1, [fd00::2]:80*1"
	expect(apply("IPv6", onePort, true, "fd00::1 a", "fd00::2 b"), pods, "<nil>")
	if got := s.Found(d)[0].IPv6.String(); got != "fd00::1" {
		t.Errorf("the second address of the dual-stack pod is %s", got)
	}
	expect(apply("IPv6", onePort, true), "10.1.0.1:80*1", "<nil>")
	expect(apply("IPv4", twoPorts, true, "10.1.0.1 a"), "10.1.0.1:80*1",
		"no entry is usable: endpoint slice ipv4: the service has the ports http, metrics")
	expect(apply("IPv4", twoPorts, false, "10.1.0.1 a"), "", "<nil>")
}
