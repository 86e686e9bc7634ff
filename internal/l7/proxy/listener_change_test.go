package proxy

import (
	"crypto/tls"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/server"
)

const keptRequest = "GET / HTTP/1.1\r\nHost: a.example\r\n\r\n"

// reload commits a document, and waits until the loops have followed it.
func (l *lab) reload(document string) {
	l.t.Helper()
	l.configure(document)
	var followed sync.WaitGroup
	followed.Add(len(l.proxy.server.Threads))
	l.proxy.server.OnEachThread(func(*server.Thread) { followed.Done() })
	followed.Wait()
}

func TestAKeptConnectionSurvivesAListenerThatLosesItsRoutes(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, `{ listeners: { web: { bind: "127.0.0.1:1" } }, routes: [respond: {}] }`)
	client := l.dial()
	client.send(keptRequest).response()
	l.reload(`{ listeners: { web: { bind: "127.0.0.1:1", protocol: tcp, pool: a } }, pools: { a: { backends: ["127.0.0.1:9"] } } }`)
	if got := client.send(keptRequest).response(); !strings.Contains(got.status, "404") {
		t.Errorf("got %q, want 404", got.status)
	}
}

func TestAKeptConnectionFollowsItsAddress(t *testing.T) {
	t.Parallel()
	const (
		one, two = `bind: "127.0.0.1:1"`, `bind: "127.0.0.1:2"`
		both     = `bind: ["127.0.0.1:1", "127.0.0.1:2"]`
		https    = `, protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }] }`
		mutual   = `, protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }], client_ca: a.pem }`
		deny     = `, filters: [deny]`
	)
	document := func(listeners string) string { return `{ listeners: { ` + listeners + ` }, routes: [respond: {}] }` }
	for name, c := range map[string]struct {
		after, status string // "": no further response
		closes        bool
	}{
		"other filters":       {`web: { ` + both + https + deny + ` }`, "403", false},
		"renamed":             {`new: { ` + both + https + ` }`, "200", true},
		"moved":               {`web: { ` + one + https + ` }, new: { ` + two + https + deny + ` }`, "403", true},
		"removed":             {`web: { ` + one + https + deny + ` }`, "421", true},
		"removed, no filter":  {`web: { ` + one + https + ` }`, "200", true},
		"certificates needed": {`web: { ` + both + mutual + ` }`, "", true},
		"moved to mutual TLS": {`web: { ` + one + https + deny + ` }, new: { ` + two + mutual + ` }`, "", true},
		"certificates optional": {`web: { ` + both +
			strings.Replace(mutual, "client_ca", "client_auth: optional, client_ca", 1) + ` }`, "200", true},
	} {
		t.Run(name, func(t *testing.T) {
			a := newAuthority("ca")
			l := startLabTLS(t, a, labOptions{filters: markAndDeny}, document(`web: { `+both+https+` }`))
			l.addr = l.addListener("web:127.0.0.1:2")
			client, _ := l.dialTLS(&tls.Config{RootCAs: a.Pool(), ServerName: "a.example"})
			if got := client.send(keptRequest).response(); !strings.Contains(got.status, "200") {
				t.Fatalf("before the reload: got %q", got.status)
			}
			l.reload(document(c.after))
			if c.status == "" {
				client.wantClosed(t)
				return
			}
			got := client.send(keptRequest).response()
			if !strings.Contains(got.status, c.status) || (field(got.head, "connection") == "close") != c.closes {
				t.Errorf("got %s\n%s\nwant %s, closes: %v", got.status, got.head, c.status, c.closes)
			}
		})
	}
}

// These are the reloads of docs/guides/switch-over.md, and a later upgrade.
func TestATunnelOfARemovedAddressIsHandedOver(t *testing.T) {
	t.Parallel()
	backend := startEchoServer(t)
	document := func(bind string) string {
		return `{ listeners: { web: { bind: [` + bind + `] } }, routes: [pool: app], pools: { app: { backends: ["` + backend + `"] } } }`
	}
	from, to := startLab(t, labOptions{}, document(`"127.0.0.1:1"`)), startLab(t, labOptions{}, document(`"127.0.0.1:2"`))
	tunnel := dialHandoverClient(t, from.addr, upgradeToEcho)
	from.reload(document(`"127.0.0.1:2", "127.0.0.1:1"`))
	from.reload(document(`"127.0.0.1:2"`))
	handOver(t, from, to)
	from.await(func() bool { return from.proxy.Stats().Connections == 0 })
	if err := tunnel.echo(); err != nil {
		t.Error(err)
	}
}

func TestAHandoverDoesNotEndTheDrainOfARemovedAddress(t *testing.T) {
	t.Parallel()
	const after = `{ listeners: { web: { bind: "127.0.0.1:2" } }, routes: [respond: {}] }`
	from, to := startLab(t, labOptions{}, strings.Replace(after, ":2", ":1", 1)), startLab(t, labOptions{}, after)
	client := from.dial()
	from.await(func() bool { return from.proxy.Stats().Connections == 1 })
	from.reload(after)
	handOver(t, from, to)
	from.reload(after) // the loops have now begun the handover
	if got := client.send(keptRequest).response(); field(got.head, "connection") != "close" {
		t.Errorf("the connection stays open:\n%s", got.head)
	}
}

func TestAKeptConnectionGetsTheListenerThatItWouldReachNow(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		before, after string // the bind of web; all listeners, of which the wrong ones deny
		closes        bool
	}{
		"widened":              {"127.0.0.1:PORT", `new: { bind: ":PORT" }`, true},
		"made dual-stack":      {"0.0.0.0:PORT", `new: { bind: ":PORT" }`, true},
		"narrowed":             {":PORT", `web: { bind: "127.0.0.1:PORT" }, new: { bind: ":PORT", filters: [deny] }`, true},
		"its address taken":    {":PORT", `web: { bind: ":PORT", filters: [deny] }, new: { bind: "127.0.0.1:PORT" }`, true},
		"other address taken":  {":PORT", `web: { bind: ":PORT" }, new: { bind: "127.0.0.2:PORT", filters: [deny] }`, false},
		"wildcard added":       {"127.0.0.1:PORT", `web: { bind: "127.0.0.1:PORT" }, new: { bind: ":PORT", filters: [deny] }`, false},
		"any free port, twice": {"127.0.0.1:0", `web: { bind: "127.0.0.1:0" }, www: { bind: "127.0.0.1:0", filters: [deny] }`, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := startLab(t, labOptions{filters: markAndDeny}, `{ listeners: { web: { bind: "127.0.0.1:1" } }, routes: [respond: {}] }`)
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			_, port, _ := net.SplitHostPort(ln.Addr().String())
			reload := func(listeners string) {
				l.reload(`{ listeners: { ` + strings.ReplaceAll(listeners, "PORT", port) + ` }, routes: [respond: {}] }`)
			}
			reload(`web: { bind: "` + c.before + `" }`)
			l.addr = l.acceptOn("web", ln)
			client := l.dial()
			client.send(keptRequest).response()
			reload(c.after)
			got := client.send(keptRequest).response()
			if !strings.Contains(got.status, "200") || (field(got.head, "connection") == "close") != c.closes {
				t.Errorf("got %s\n%s\nwant 200, closes: %v", got.status, got.head, c.closes)
			}
		})
	}
}

func TestAnOpenConnectionDoesNotPassAnAddressThatReplacesAFilter(t *testing.T) {
	t.Parallel()
	const guarded, moved, private = `"127.0.0.1:1", filters: [deny]`, `"127.0.0.2:1", filters: [deny]`, `"127.0.0.2:1"`
	document := func(web string) string { return `{ listeners: { web: { bind: ` + web + ` } }, routes: [respond: {}] }` }
	for name, change := range map[string]func(*lab){
		"one reload":    func(l *lab) { l.reload(document(private)) },
		"two reloads":   func(l *lab) { l.reload(document(moved)); l.reload(document(private)) },
		"moved twice":   func(l *lab) { l.reload(document(private)); l.reload(document(`"127.0.0.3:1"`)) },
		"in the reload": func(l *lab) { l.configure(document(private)) },
		"and a handover": func(l *lab) {
			l.reload(document(moved))
			handOver(l.t.(*testing.T), l, startLab(l.t, labOptions{}, document(private)))
			l.reload(document(private))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := startLab(t, labOptions{filters: markAndDeny}, document(guarded))
			client := l.dial()
			client.send(keptRequest).response()
			change(l)
			if got := client.send(keptRequest).response(); !strings.Contains(got.status, "421") {
				t.Errorf("got %q, want 421", got.status)
			}
		})
	}
}
