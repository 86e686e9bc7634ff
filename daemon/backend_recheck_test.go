package daemon

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/porttest"
)

// startingApp is a backend that answers 503 until the test makes it ready.
type startingApp struct {
	http.Server
	isReady atomic.Bool
	probes  atomic.Int64
}

func startApp(t *testing.T, address string) *startingApp {
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	a := new(startingApp)
	a.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/health" {
			a.probes.Add(1)
		}
		if !a.isReady.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprint(w, "the new release")
	})
	go a.Serve(l)
	t.Cleanup(func() { a.Close() })
	return a
}

// rareCheck leaves it to commands and refused connections to cause probes.
const rareCheck = "app: { check: { http: /health, interval: 1h, timeout: 1m },"

func TestAReloadWaitsForItsNewBackendAndBlocksNoOtherCommand(t *testing.T) {
	t.Parallel()
	s, address := newSite(t), porttest.Address(t)
	s.replaceInFile("app: {", rareCheck)
	s.start()
	app, client := startApp(t, address), admin.Dial(s.socket())
	s.replaceInFile(fmt.Sprintf("%q, %q", s.pool[0], s.pool[1]), fmt.Sprintf("%q, %q", address, porttest.Address(t)))
	reloaded := make(chan error, 1)
	go func() {
		_, err := client.Reload(t.Context(), api.ChangeOptions{})
		reloaded <- err
	}()
	s.until("the new backend is probed", func() bool { return app.probes.Load() > 0 })
	if _, err := client.Reload(t.Context(), api.ChangeOptions{DryRun: true, Force: true}); err != nil {
		t.Fatal(err)
	}
	if got := text(http.DefaultClient, s.url()); !strings.HasPrefix(got, "backend") {
		t.Errorf("during the probes, a client got %q", got)
	}
	app.isReady.Store(true)
	if err := <-reloaded; err != nil {
		t.Fatal(err)
	}
	if got := text(http.DefaultClient, s.url()); got != "the new release" {
		t.Errorf("after the reload, a client got %q", got)
	}
}

func TestARefusingBackendStandsBackOnlyWhileASupervisorRuns(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.pool[0] = porttest.Address(t)
	s.configure("")
	s.replaceInFile("app: {", rareCheck+" balance: round_robin, outlier: { max_ejected: 0% },")
	old := startApp(t, s.pool[0])
	old.isReady.Store(true)
	s.start()
	s.until("both backends are up", func() bool { return s.backend(0).State == "up" && s.backend(1).State == "up" })
	old.Close()
	reachesNew := func() bool { return text(http.DefaultClient, s.url()) != "backend 1\n" }
	s.until("a worker has reported a refusal", func() bool { return !reachesNew() && s.backend(0).Recheck == "refused" })
	if err := s.drainBackend(1, false); err != nil { // this returns when all workers have the current state
		t.Fatal(err)
	}
	app := startApp(t, s.pool[0])
	s.until("it has failed several probes", func() bool {
		if reachesNew() {
			t.Fatal("a request reached a backend that has not passed its check")
		}
		return app.probes.Load() > 3
	})
	s.killSupervisors()
	s.until("the workers use it again", reachesNew)
}

func TestARemovedBackendCanBeDrainedByItsHostName(t *testing.T) {
	t.Parallel()
	arrived := make(chan bool, 1)
	app := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery == "hold" {
			arrived <- true
			<-r.Context().Done()
		}
	}))
	t.Cleanup(app.Close)
	defer app.CloseClientConnections()
	s := newSite(t)
	id := terms.BackendID{Pool: "app", Address: strings.Replace(app.Listener.Addr().String(), "127.0.0.1", "localhost", 1)}
	s.replaceInFile("drain: { timeout: 5s }", "drain: { timeout: 10m }")
	s.replaceInFile(fmt.Sprintf("%q, %q", s.pool[0], s.pool[1]), fmt.Sprintf("%q", id.Address))
	s.start()
	s.until("the name is resolved", func() bool { return text(http.DefaultClient, s.url()) == "" })
	go text(http.DefaultClient, s.url()+"?hold")
	<-arrived
	s.replaceInFile(id.Address, s.pool[0])
	client := admin.Dial(s.socket())
	if _, err := client.Reload(t.Context(), api.ChangeOptions{}); err != nil {
		t.Fatal(err)
	}
	for _, o := range []api.BackendOverride{{ID: id, Drain: new(true)}, {ID: id, Disable: new(true)}} {
		if err := client.SetBackendOverride(t.Context(), o, api.ChangeOptions{}); err != nil {
			t.Fatal(err)
		}
		s.until("the request lasts until the backend is disabled", func() bool {
			all, err := client.BackendDrain(t.Context(), id.String())
			return err == nil && (all[0].State == api.DrainBusy) == (o.Disable == nil)
		})
	}
}
