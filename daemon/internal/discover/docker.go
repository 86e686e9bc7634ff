package discover

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
)

// docker is a source for running containers with a label.
type docker struct {
	api                       *registry
	running, notReady, events string // request paths, including their filters
	settings                  config.DockerContainers
	udp                       bool // prefer a UDP port as the default

	version  string          // prefix of the paths, such as "/v1.51"; empty if the server names no version
	labelled map[string]bool // IDs of the running containers with the label, as last listed
}

func newDocker(d config.Discovery) *docker {
	filters := func(f map[string][]string) string {
		text, _ := json.Marshal(f) // cannot fail
		return "?filters=" + url.QueryEscape(string(text))
	}
	label := []string{d.Docker.Label}
	return &docker{
		api: newRegistry(d, "unix:/var/run/docker.sock"), settings: *d.Docker, udp: d.UDP,
		// One list would not do for Podman. Its filter health=none omits the containers without a check, and its
		// list does not show their health.
		running: "/containers/json" + filters(map[string][]string{"label": label, "status": {"running"}}),
		notReady: "/containers/json" + filters(map[string][]string{
			"label": label, "status": {"running"}, "health": {"starting", "unhealthy"},
		}),
		// Subscribe only to the relevant events. Container health checks, for example, cause exec events that change
		// nothing. The label is no filter here, because the events of networks lack the container's labels.
		events: "/events" + filters(map[string][]string{
			"type": {"container", "network"}, "event": {"start", "die", "pause", "unpause", "health_status", "connect", "disconnect"},
		}),
	}
}

// container is an element of the list of containers.
type container struct {
	ID    string
	Names []string
	Ports []struct {
		PrivatePort int
		Type        string
	}
	HostConfig      struct{ NetworkMode string }
	NetworkSettings struct {
		Networks map[string]struct{ IPAddress, GlobalIPv6Address string }
	}
}

// Find lists the running containers that have passed their health check, or have none.
func (d *docker) Find(ctx context.Context) (Answer, error) {
	if err := d.api.load(); err != nil {
		return Answer{}, err
	}
	// Docker has deprecated the paths without a version. They remain for proxies of the socket that forbid /_ping.
	d.version = ""
	if res, err := d.api.do(ctx, http.MethodGet, "/_ping", nil); err == nil {
		res.Body.Close()
		if version := res.Header.Get("Api-Version"); version != "" {
			d.version = "/v" + url.PathEscape(version)
		}
	}
	return d.find(ctx)
}

func (d *docker) find(ctx context.Context) (Answer, error) {
	var running, notReady []container
	if _, err := d.api.get(ctx, d.version+d.running, &running); err != nil {
		return Answer{}, err
	}
	// This list comes second, so that it includes a container that has started just before the first.
	if _, err := d.api.get(ctx, d.version+d.notReady, &notReady); err != nil {
		return Answer{}, err
	}
	found := Answer{Good: pollEvery}
	d.labelled = make(map[string]bool, len(running))
	for _, c := range running {
		d.labelled[c.ID] = true
		if slices.ContainsFunc(notReady, func(other container) bool { return other.ID == c.ID }) {
			continue
		}
		b, err := d.backendOf(c)
		found.add("container "+strings.TrimPrefix(strings.Join(c.Names, " "), "/"), b, err)
	}
	return found, nil
}

func (d *docker) backendOf(c container) (config.Backend, error) {
	address, err := c.address(d.settings.Network)
	port := d.settings.Port
	if err == nil && port == 0 {
		port, err = c.port(d.udp)
	}
	if err != nil {
		return config.Backend{}, err
	}
	return backend(address, port)
}

// Watch lists the containers twice after each event. When a container is paused, Docker sends the event before the list
// shows the new state, so the first listing may miss it.
func (d *docker) Watch(ctx context.Context, report func(Answer)) error {
	res, err := d.api.do(ctx, http.MethodGet, d.version+d.events, nil)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	lists := 1 // listings still to do
	list := func() (again bool, err error) {
		ctx, cancel := context.WithTimeout(ctx, askTime)
		defer cancel()
		found, err := d.find(ctx)
		if err == nil {
			report(found)
		}
		lists--
		return lists > 0, err
	}
	if _, err := list(); err != nil { // catches changes made before the event stream began
		return err
	}
	event := func(e dockerEvent) (changed bool, err error) {
		if d.isForAnother(e) {
			return false, nil
		}
		lists = 2
		return true, nil
	}
	return follow(ctx, res.Body, event, list)
}

// dockerEvent is an event of a container or a network.
type dockerEvent struct {
	Type  string
	Actor struct {
		ID         string
		Attributes map[string]string // for a container, these include its labels
	}
}

// isForAnother reports whether an event names a container that lacks the label.
func (d *docker) isForAnother(e dockerEvent) bool {
	if e.Type == "network" {
		id := e.Actor.Attributes["container"]
		return id != "" && !d.labelled[id]
	}
	key, want, hasValue := strings.Cut(d.settings.Label, "=")
	value, has := e.Actor.Attributes[key]
	hasLabel := has && (!hasValue || value == want)
	return e.Actor.Attributes != nil && !hasLabel && !d.labelled[e.Actor.ID]
}

// address returns the container's address in a network. The default is the network with which the container was
// started. A container on the host network gets the loopback address.
func (c container) address(network string) (string, error) {
	if c.HostConfig.NetworkMode == "host" {
		return "127.0.0.1", nil
	}
	networks := c.NetworkSettings.Networks
	names := slices.Sorted(maps.Keys(networks))
	if network == "" && len(names) == 1 {
		network = names[0]
	}
	n, ok := networks[cmp.Or(network, c.HostConfig.NetworkMode)]
	if !ok {
		return "", fmt.Errorf("set network to one of its networks: %s", cmp.Or(strings.Join(names, ", "), "it has none"))
	}
	return cmp.Or(n.IPAddress, n.GlobalIPv6Address), nil
}

// port returns the port that the image or the command line declares. Exactly one port must be declared for the
// protocol.
func (c container) port(udp bool) (int, error) {
	ports := map[string][]int{}
	for _, p := range c.Ports {
		if protocol := strings.ToUpper(p.Type); !slices.Contains(ports[protocol], p.PrivatePort) {
			ports[protocol] = append(ports[protocol], p.PrivatePort)
		}
	}
	protocol := "TCP"
	if udp && ports["UDP"] != nil {
		protocol = "UDP"
	}
	if len(ports[protocol]) != 1 {
		return 0, fmt.Errorf("it declares %d %s ports; set port", len(ports[protocol]), protocol)
	}
	return ports[protocol][0], nil
}
