package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// facts are what an operator or a client sees of a node's stored state, by name. They come from `lbctl -o json` and from
// requests, so the types of this tree have no say in them.
type facts map[string]string

// The name of a fact begins with its kind.
const (
	weightFact      = "weight of "
	backendFact     = "state of backend "
	listenerFact    = "drain of listener "
	certificateFact = "certificate"
	banFact         = "ban of "
	historyFact     = "generation "
	sessionFact     = "backend of session "
)

func (f facts) inBackup() facts {
	kept := maps.Clone(f)
	maps.DeleteFunc(kept, func(name, _ string) bool {
		return strings.HasPrefix(name, banFact) || strings.HasPrefix(name, historyFact) || strings.HasPrefix(name, sessionFact)
	})
	return kept
}

// remember opens the sticky sessions, and records the facts once they show all that site.fill has done.
func (s *site) remember(ctx context.Context) error {
	cookies := map[string]string{}
	err := rig.Until(ctx, patience, func() error {
		res, err := s.get("")
		if err != nil {
			return err
		}
		cookies[res.Header.Get("Backend")], _, _ = strings.Cut(res.Header.Get("Set-Cookie"), ";")
		if len(cookies) < len(origins)-1 {
			return fmt.Errorf("the sessions are %v", cookies)
		}
		return nil
	})
	if err != nil {
		return err
	}
	want := facts{
		weightFact + origins[0]: "2 of 2", weightFact + origins[1]: "3 of 1", backendFact + origins[3]: "drained",
		listenerFact + "spare": "closed", backendFact + echo: "up",
	}
	for backend, cookie := range cookies {
		s.cookies = append(s.cookies, cookie)
		want[sessionFact+cookie], want[backendFact+backend] = backend, "up"
	}
	if err := s.await(ctx, want); err != nil {
		return err
	}
	s.stored, err = s.observe(s.first())
	if err == nil && (s.stored[banFact+"203.0.113.0/24"] == "" || s.stored[historyFact+"2@"+s.Names[0]] == "") {
		return fmt.Errorf("the ban or the history is missing in %v", s.stored)
	}
	return err
}

// check waits until all nodes show what the release has stored.
func (s *site) check(ctx context.Context) error { return s.await(ctx, s.stored) }

// await waits until all nodes show these facts, and perhaps others. Only the first node has drained a listener.
func (s *site) await(ctx context.Context, want facts) error {
	return rig.Until(ctx, patience, func() (err error) {
		if err := s.ready(); err != nil {
			return err
		}
		for i, node := range s.Names {
			got, failure := s.observe(s.Node(node))
			if failure != nil {
				return failure
			}
			for _, name := range slices.Sorted(maps.Keys(want)) {
				if got[name] != want[name] && (i == 0 || !strings.HasPrefix(name, listenerFact)) {
					err = errors.Join(err, fmt.Errorf("on %s, the %s is %q instead of %q", node, name, got[name], want[name]))
				}
			}
		}
		return err
	})
}

func (s *site) observe(n *rig.Node) (facts, error) {
	var backends []struct {
		Address, State     string
		Weight, Configured int
	}
	var listeners []struct{ Name, Drain string }
	var bans []struct{ Network, Until, Reason string }
	var history []struct{ Generation, Time, By, Action, Error string }
	err := errors.Join(list(n, &backends, "backend", "list"), list(n, &listeners, "listener", "list"),
		list(n, &bans, "ban", "list"), list(n, &history, "config", "history"))
	all := facts{}
	for _, b := range backends {
		if b.State == "draining" { // it becomes drained by itself
			b.State = "drained"
		}
		all[backendFact+b.Address], all[weightFact+b.Address] = b.State, fmt.Sprint(b.Weight, " of ", b.Configured)
	}
	for _, l := range listeners {
		all[listenerFact+l.Name] = l.Drain
	}
	for _, b := range bans {
		all[banFact+b.Network] = b.Reason + " until " + b.Until
	}
	for _, g := range history {
		if _, isOld := s.stored[historyFact+g.Generation]; isOld || s.stored == nil {
			text, failure := n.CtlOutput("config", "show", g.Generation)
			all[historyFact+g.Generation] = fmt.Sprint(g, s.withoutRetiredKeys(string(text)))
			err = errors.Join(err, failure)
		}
	}
	return all, errors.Join(err, s.observeAsClient(all))
}

// withoutRetiredKeys returns the words of a text that a migration must keep.
func (s *site) withoutRetiredKeys(text string) []string {
	return strings.Fields(strings.ReplaceAll(text, retiredKeys[s.release], ""))
}

func list(n *rig.Node, into any, args ...string) error {
	out, err := n.CtlOutput(append(args, "-o", "json")...)
	if err != nil {
		return err
	}
	return json.Unmarshal(out, into)
}

// observeAsClient adds the facts that requests to the VIP show. Each request comes from another port, so all nodes get some.
func (s *site) observeAsClient(all facts) error {
	const requests = 6
	var serials []string
	for range requests {
		serial, err := s.certificate()
		if err != nil {
			return err
		}
		serials = append(serials, serial)
	}
	all[certificateFact] = fmt.Sprint(slices.Compact(serials), " after ", s.ca.Orders(), " orders")
	for _, cookie := range s.cookies {
		var backends []string
		for range requests {
			res, err := s.get(cookie)
			if err != nil {
				return err
			}
			backends = append(backends, res.Header.Get("Backend"))
		}
		all[sessionFact+cookie] = strings.Join(slices.Compact(backends), ", ")
	}
	return nil
}

// requestTime is short, because the callers try again.
const requestTime = 2 * time.Second

// certificate returns the serial number of the verified certificate that the VIP presents.
func (s *site) certificate() (string, error) {
	c := s.client(443)
	c.Host, c.Timeout = domain, requestTime
	f, err := c.Try()
	if err != nil {
		return "", err
	}
	return f.Conn.(*tls.Conn).ConnectionState().PeerCertificates[0].SerialNumber.Text(16), nil
}

// get returns the head of the response to a request with a cookie.
func (s *site) get(cookie string) (*http.Response, error) {
	c := s.client(80)
	c.Timeout = requestTime
	f, err := c.Dial(context.Background())
	if err != nil {
		return nil, err
	}
	defer f.Close()
	f.SetDeadline(time.Now().Add(requestTime))
	if _, err := fmt.Fprintf(f, "HEAD / HTTP/1.1\r\nHost: %s\r\nCookie: %s\r\n\r\n", domain, cookie); err != nil {
		return nil, err
	}
	res, err := http.ReadResponse(bufio.NewReader(f), &http.Request{Method: http.MethodHead})
	if err == nil && res.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("status %d", res.StatusCode)
	}
	return res, err
}
