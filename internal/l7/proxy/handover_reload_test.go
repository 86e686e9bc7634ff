package proxy

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"time"
)

// reloads gives both proxies of a shuttle a random configuration before each move. Its routes change their positions, and its
// pools their protocols. Two more addresses change their listeners, routes, filters and pools. That drains their connections,
// so they have clients of their own, with one long request each.
type reloads struct {
	*shuttle
	sockets  map[*lab][2]string // each lab's listening sockets for the two addresses
	backend  string
	accepted chan *peer
	roamers  []*roamer
}

// roamer is a tunnel or a download on one of these addresses.
type roamer struct {
	client, backend *peer
	head            string // the response head, until the backend has sent it
}

const (
	minReloads = 30
	maxRoamers = 8
)

var roamerLine = regexp.MustCompile(`(?m)^.*"path":"/roam".*\n`)

func startReloads(s *shuttle) *reloads {
	r := &reloads{shuttle: s, sockets: map[*lab][2]string{}}
	r.backend, r.accepted = startPassiveOrigin(s.t)
	names := r.reload()
	for _, l := range s.labs {
		r.sockets[l] = [2]string{l.addListener(names[0]), l.addListener(names[1])}
	}
	return r
}

// reload returns the listeners of the two addresses.
func (r *reloads) reload() []string {
	oneOf := func(all ...string) string { return all[rand.N(len(all))] }
	filters := func() string {
		return oneOf("", ", filters: [request_id]", ", filters: [headers: { response: { set: { a: b } } }]",
			", filters: [headers: { request: { set: { a: b } } }]")
	}
	names := []string{"left", "right"}
	if rand.N(4) == 0 {
		names[rand.N(2)] = "renamed"
	}
	routes := oneOf("", "", "  - { match: { path: /unused }, respond: {} }\n")
	for _, name := range names {
		if rand.N(4) > 0 {
			routes += fmt.Sprintf("  - { match: { path: /roam, listener: %s }, pool: %s%s }\n", name, oneOf("near", "far"), filters())
		}
	}
	routes += "  - { match: { path: /roam }, pool: near" + filters() + " }\n"
	rand.Shuffle(2, func(i, j int) { names[i], names[j] = names[j], names[i] })
	listeners := ""
	for i, name := range names {
		listeners += fmt.Sprintf("  %s: { bind: \"127.0.0.1:%d\"%s }\n", name, 3+i, filters())
	}
	document := strings.NewReplacer("routes:\n", listeners+"routes:\n"+routes,
		"  h1: {", "  h1: {"+oneOf("", "", " protocol: http2,", " connections: { per_backend: 500 },"),
		"protocol: http2", oneOf("protocol: http2", "protocol: http2", "protocol: http1"),
		"pools:\n", "pools:\n"+oneOf("", namedPool("extra", r.backend))+namedPool("near", r.backend)+namedPool("far", r.backend),
	).Replace(r.document)
	for _, l := range r.labs {
		l.reload(document)
	}
	return names
}

// beforeMove begins a request on each address, and then reloads.
func (r *reloads) beforeMove(from *lab) {
	r.keep(maxRoamers - 2)
	for _, addr := range r.sockets[from] {
		request, head := "GET /roam HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n"
		if rand.N(2) == 0 {
			request, head = strings.Replace(upgradeToEcho,
				"/", "/roam", 1), "HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n"
		}
		client := newPeer(r.t, dialHandoverClient(r.t, addr, "").Conn).send(request)
		select {
		case backend := <-r.accepted:
			backend.request()
			r.roamers = append(r.roamers, &roamer{client, backend, head})
		case <-time.After(patience):
			r.fail(fmt.Errorf("a request to %s has not reached the backend", addr))
		}
	}
	r.reload()
}

// duringMove sends a byte to each client. The newest ones get their heads only now, after the first attempt to move them.
func (r *reloads) duringMove(from *lab) {
	from.finishTurn()
	for _, c := range r.roamers {
		c.backend.send(c.head + "!")
		if got, found := c.client.readThrough("!"); !found || c.head == "" && got != "!" {
			r.fail(fmt.Errorf("a client whose listener has changed got %q", got))
		}
		c.head = ""
	}
}

// keep closes all but the newest n roamers.
func (r *reloads) keep(n int) {
	for ; len(r.roamers) > n; r.roamers = r.roamers[1:] {
		r.roamers[0].client.Close()
		r.roamers[0].backend.Close()
	}
}
