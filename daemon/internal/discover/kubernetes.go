package discover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/config"
)

// podFiles is the directory that holds a pod's token, CA and namespace.
const podFiles = "/var/run/secrets/kubernetes.io/serviceaccount/"

// kubernetes is a source for the endpoints of a service in Kubernetes.
type kubernetes struct {
	api     *registry
	path    string // request path for the endpoint slices, including the selector
	port    string // name or number; if empty, the service's only port
	udp     bool   // prefer a UDP port as the default
	version string // the resourceVersion of the last listing
	slices  map[string]endpointSlice
}

func newKubernetes(d config.Discovery) *kubernetes {
	var presets []string
	namespace := cmp.Or(d.Kubernetes.Namespace, "default")
	if host := os.Getenv("KUBERNETES_SERVICE_HOST"); host != "" && len(d.URL) == 0 { // lbd runs in a pod
		presets = []string{"https://" + net.JoinHostPort(host, cmp.Or(os.Getenv("KUBERNETES_SERVICE_PORT"), "443"))}
		d.TokenFile, d.CA = cmp.Or(d.TokenFile, podFiles+"token"), cmp.Or(d.CA, podFiles+"ca.crt")
		if own, err := datadir.ReadBounded(podFiles+"namespace", maxFile); err == nil && d.Kubernetes.Namespace == "" {
			namespace = strings.TrimSpace(string(own))
		}
	}
	path := "/apis/discovery.k8s.io/v1/namespaces/" + url.PathEscape(namespace) + "/endpointslices?labelSelector=" +
		url.QueryEscape("kubernetes.io/service-name="+d.Kubernetes.Service)
	return &kubernetes{api: newRegistry(d, presets...), path: path, port: d.Kubernetes.Port, udp: d.UDP}
}

// The objects of the API group discovery.k8s.io/v1.
type (
	objectMeta struct {
		Name            string `json:"name"`
		ResourceVersion string `json:"resourceVersion"`
	}
	endpointSlice struct {
		Metadata  objectMeta     `json:"metadata"`
		Family    string         `json:"addressType"`
		Endpoints []endpoint     `json:"endpoints"`
		Ports     []endpointPort `json:"ports"`
	}
	objectRef struct {
		Kind      string `json:"kind"`
		Namespace string `json:"namespace"`
		Name      string `json:"name"`
	}
	endpointPort struct {
		Name     string `json:"name"`
		Port     int    `json:"port"`
		Protocol string `json:"protocol"` // empty means TCP
	}
	endpoint struct {
		Addresses  []string  `json:"addresses"`
		Target     objectRef `json:"targetRef"` // usually a pod; zero if the endpoint names none
		Conditions struct {
			Ready   *bool `json:"ready"` // nil means true
			Serving *bool `json:"serving"`
		} `json:"conditions"`
	}
	sliceChange struct {
		Type   string `json:"type"`
		Object struct {
			endpointSlice
			// These fields come from the Status type, which is sent for errors.
			Code    int    `json:"code"`
			Message string `json:"message"`
		} `json:"object"`
	}
)

// Find lists the endpoint slices of the service.
func (k *kubernetes) Find(ctx context.Context) (Answer, error) {
	if len(k.api.urls) == 0 {
		return Answer{}, errors.New("lbd is not running in a pod; set discover.url to the URL of the API server")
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
	return k.all(), nil
}

// Watch follows the changes after the last Find.
func (k *kubernetes) Watch(ctx context.Context, report func(Answer)) error {
	res, err := k.api.do(ctx, http.MethodGet, k.path+"&watch=1&resourceVersion="+url.QueryEscape(k.version), nil)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	report(k.all())
	return follow(ctx, res.Body, k.apply, func() (bool, error) {
		report(k.all())
		return false, nil
	})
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

// all returns the endpoints that are ready. Endpoints that are terminating but still serving become backups, as in
// kube-proxy. A pod with both IP versions is in two slices, and becomes one backend with both addresses.
func (k *kubernetes) all() Answer {
	found := Answer{Good: pollEvery}
	ipv4, ipv6 := k.pods("IPv4"), k.pods("IPv6")
	var spare []config.Backend
	for _, name := range slices.Sorted(maps.Keys(k.slices)) {
		s := k.slices[name]
		port, noPort := s.port(k.port, k.udp)
		for _, e := range s.Endpoints {
			ready := e.Conditions.Ready == nil || *e.Conditions.Ready
			serves := ready || e.Conditions.Serving != nil && *e.Conditions.Serving
			if len(e.Addresses) == 0 || !serves || s.Family == "IPv6" && ipv4[e.Target].IsValid() {
				continue
			}
			if noPort != nil {
				found.skip("endpoint slice "+name, noPort)
				break
			}
			b, err := backend(e.Addresses[0], port) // the first address is enough, because all of them belong to the same endpoint
			b.Backup = !ready
			if s.Family == "IPv4" {
				b.IPv6 = ipv6[e.Target]
			}
			if ready || err != nil {
				found.add("endpoint slice "+name, b, err)
			} else {
				spare = append(spare, b)
			}
		}
	}
	// Put the backups last. An address can briefly be in two endpoint slices, and its first occurrence wins.
	found.Backends = append(found.Backends, spare...)
	return found
}

// pods returns the address of each pod in the slices of one IP version, whether the pod is ready or not.
func (k *kubernetes) pods(family string) map[objectRef]netip.Addr {
	all := map[objectRef]netip.Addr{}
	for _, name := range slices.Sorted(maps.Keys(k.slices)) {
		s := k.slices[name]
		for _, e := range s.Endpoints {
			if s.Family == family && e.Target.Name != "" && len(e.Addresses) > 0 {
				all[e.Target], _ = netip.ParseAddr(e.Addresses[0]) // the zero value stands for none
			}
		}
	}
	return all
}

// port returns the TCP or UDP port that has the given name or number. If `want` is empty, it returns the slice's only
// port for the protocol.
func (s endpointSlice) port(want string, udp bool) (int, error) {
	protocol := "TCP"
	if udp && slices.ContainsFunc(s.Ports, func(p endpointPort) bool { return p.Protocol == "UDP" }) {
		protocol = "UDP"
	}
	var all, names []string
	found := 0
	for _, p := range s.Ports {
		if p.Port == 0 {
			continue
		}
		number, has := strconv.Itoa(p.Port), cmp.Or(p.Protocol, "TCP")
		all = append(all, fmt.Sprintf("%s (%s)", cmp.Or(p.Name, number), has))
		matches := want == "" && has == protocol || want != "" && (want == p.Name || want == number) && has != "SCTP"
		// Do not count the same port number again if it is listed under another name or protocol.
		if matches && p.Port != found {
			found, names = p.Port, append(names, cmp.Or(p.Name, number))
		}
	}
	switch {
	case len(names) == 1:
		return found, nil
	case len(all) == 0:
		return 0, errors.New("it has no port; check that the pods have the targetPort of the service")
	case len(names) > 1:
		return 0, fmt.Errorf("the service has the ports %s; set port to one of them", strings.Join(names, ", "))
	case want == "":
		return 0, fmt.Errorf("the service has no %s port; it has %s", protocol, strings.Join(all, ", "))
	}
	return 0, fmt.Errorf("the service has no TCP or UDP port %s; it has %s", want, strings.Join(all, ", "))
}
