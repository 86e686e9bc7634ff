package discover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/cmd/lbd/internal/store"
	"github.com/cirque-lb/lb/config"
)

// podFiles has the token, the CA and the namespace of a pod.
const podFiles = "/var/run/secrets/kubernetes.io/serviceaccount/"

// kubernetes is a source for the endpoints of a service in Kubernetes.
type kubernetes struct {
	api     *registry
	path    string // of the endpoint slices, with a selector
	port    string // name or number; "": the only one
	version string // of slices
	slices  map[string]endpointSlice
}

func newKubernetes(d config.Discovery) *kubernetes {
	var presets []string
	namespace := cmp.Or(d.Kubernetes.Namespace, "default")
	if host := os.Getenv("KUBERNETES_SERVICE_HOST"); host != "" && len(d.URL) == 0 { // lbd runs in a pod
		presets = []string{"https://" + net.JoinHostPort(host, cmp.Or(os.Getenv("KUBERNETES_SERVICE_PORT"), "443"))}
		d.TokenFile, d.CA = cmp.Or(d.TokenFile, podFiles+"token"), cmp.Or(d.CA, podFiles+"ca.crt")
		if own, err := store.ReadBounded(podFiles+"namespace", maxFile); err == nil && d.Kubernetes.Namespace == "" {
			namespace = strings.TrimSpace(string(own))
		}
	}
	return &kubernetes{api: newRegistry(d, presets...), port: d.Kubernetes.Port, path: "/apis/discovery.k8s.io/v1/namespaces/" +
		url.PathEscape(namespace) + "/endpointslices?labelSelector=" + url.QueryEscape("kubernetes.io/service-name="+d.Kubernetes.Service)}
}

// The objects of the API group discovery.k8s.io/v1.
type (
	objectMeta struct {
		Name            string `json:"name"`
		ResourceVersion string `json:"resourceVersion"`
	}
	endpointSlice struct {
		Metadata  objectMeta `json:"metadata"`
		Endpoints []endpoint `json:"endpoints"`
		Ports     []struct {
			Name     string `json:"name"`
			Port     int    `json:"port"`
			Protocol string `json:"protocol"`
		} `json:"ports"`
	}
	endpoint struct {
		Addresses  []string `json:"addresses"`
		Conditions struct {
			Ready   *bool `json:"ready"` // nil: true
			Serving *bool `json:"serving"`
		} `json:"conditions"`
	}
	sliceChange struct {
		Type   string `json:"type"`
		Object struct {
			endpointSlice
			// Of the type Status, for errors.
			Code    int    `json:"code"`
			Message string `json:"message"`
		} `json:"object"`
	}
)

// Find lists the endpoint slices of the service.
func (k *kubernetes) Find(ctx context.Context) (Answer, error) {
	if len(k.api.urls) == 0 {
		return Answer{}, errors.New("lbd does not run in a pod; set discover.url to that of the API server")
	}
	if err := k.api.load(); err != nil {
		return Answer{}, err
	}
	var list struct {
		Metadata objectMeta      `json:"metadata"`
		Items    []endpointSlice `json:"items"`
	}
	if _, err := k.api.get(ctx, k.path, &list); err != nil {
		return Answer{}, err
	}
	k.version, k.slices = list.Metadata.ResourceVersion, make(map[string]endpointSlice, len(list.Items))
	for _, s := range list.Items {
		k.slices[s.Metadata.Name] = s
	}
	found, err := k.all()
	return Answer{found, pollEvery}, err
}

// Watch follows the changes after the last Find.
func (k *kubernetes) Watch(ctx context.Context, report func([]config.Backend)) error {
	res, err := k.api.do(ctx, http.MethodGet, k.path+"&watch=1&resourceVersion="+url.QueryEscape(k.version), nil)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	reportAll := func() (bool, error) {
		found, err := k.all()
		if err == nil {
			report(found)
		}
		return false, err
	}
	if _, err := reportAll(); err != nil {
		return err
	}
	return follow(ctx, res.Body, k.apply, reportAll)
}

func (k *kubernetes) apply(c sliceChange) (changed bool, err error) {
	switch name := c.Object.Metadata.Name; c.Type {
	case "ADDED", "MODIFIED":
		k.slices[name] = c.Object.endpointSlice
	case "DELETED":
		delete(k.slices, name)
	case "ERROR":
		if c.Object.Code == http.StatusGone {
			return false, errFindAgain
		}
		return false, errors.New(c.Object.Message)
	default:
		return false, nil
	}
	return true, nil
}

// all returns the endpoints that are ready. Those that terminate and still serve are backups, as
// for the proxy of Kubernetes.
func (k *kubernetes) all() ([]config.Backend, error) {
	var usual, spare []config.Backend
	for _, name := range slices.Sorted(maps.Keys(k.slices)) {
		s := k.slices[name]
		port, err := s.port(k.port)
		if err != nil {
			return nil, fmt.Errorf("endpoint slice %s: %w", name, err)
		}
		for _, e := range s.Endpoints {
			ready := e.Conditions.Ready == nil || *e.Conditions.Ready
			if port == 0 || len(e.Addresses) == 0 || !ready && (e.Conditions.Serving == nil || !*e.Conditions.Serving) {
				continue
			}
			b, err := backend(e.Addresses[0], port) // all addresses are the same endpoint
			if err != nil {
				return nil, fmt.Errorf("endpoint slice %s: %w", name, err)
			}
			if b.Backup = !ready; ready {
				usual = append(usual, b)
			} else {
				spare = append(spare, b)
			}
		}
	}
	return append(usual, spare...), nil // an address can be in two slices for a moment; the first one counts
}

// port returns the TCP port with a name or number. It is 0 if the slice has no ports, because its
// pods have none with the name in the service.
func (s endpointSlice) port(want string) (int, error) {
	var all, names []string
	found := 0
	for _, p := range s.Ports {
		if p.Port == 0 || p.Protocol != "" && p.Protocol != "TCP" {
			continue
		}
		number := strconv.Itoa(p.Port)
		all = append(all, cmp.Or(p.Name, number))
		if want == "" || want == p.Name || want == number {
			found, names = p.Port, append(names, all[len(all)-1])
		}
	}
	switch {
	case len(all) == 0 || len(names) == 1:
		return found, nil
	case len(names) > 1:
		return 0, fmt.Errorf("the service has the ports %s; set port to one of them", strings.Join(names, ", "))
	}
	return 0, fmt.Errorf("the service has no port %s; it has %s", want, strings.Join(all, ", "))
}
