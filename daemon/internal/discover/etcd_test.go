package discover

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/etcdtest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// realEtcd is a running etcd, with the API to change its keys.
type realEtcd struct {
	*registry
	t *testing.T
}

func startEtcd(t *testing.T) *realEtcd {
	t.Helper()
	e := &realEtcd{newRegistry(config.Discovery{}, etcdtest.StartWithGateway(t)), t}
	if err := e.load(); err != nil {
		t.Fatal(err)
	}
	return e
}

// send sends a request, which is pairs of names and values.
func (e *realEtcd) send(path string, pairs ...any) {
	e.t.Helper()
	body := map[string]any{}
	for i := 0; i < len(pairs); i += 2 {
		body[pairs[i].(string)] = pairs[i+1]
	}
	if err := e.post(e.t.Context(), path, body, &struct{}{}); err != nil {
		e.t.Fatal(err)
	}
}

func (e *realEtcd) put(key, value string) {
	e.t.Helper()
	e.send("/v3/kv/put", "key", []byte(key), "value", []byte(value))
}

func (e *realEtcd) source(d config.Discovery) *etcd {
	d.Etcd, d.URL = &config.EtcdKeys{Prefix: "/shop/"}, e.urls
	return Open(d).(*etcd)
}

func TestKeysOfEtcdAreFollowed(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	server := startEtcd(t)
	s := server.source(config.Discovery{})
	server.put("/shop/a", "10.0.0.1:80\n")
	server.put("/shop/b", `[{address: "10.0.0.2:80", weight: 3}, "[fd00::2]:80"]`)
	server.put("/shop0", "another prefix")
	answer, err := s.Find(t.Context())
	const first = "10.0.0.1:80*1, 10.0.0.2:80*3, [fd00::2]:80*1"
	if got := textOf(answer.Backends); err != nil || got != first {
		t.Fatalf("found %s, error %v, want %s", got, err, first)
	}

	server.put("/shop/c", "[fd00::3]:80") // between the lookup and the watch
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	steps := []struct {
		want string
		next func()
	}{
		{first + ", [fd00::3]:80*1", func() { server.send("/v3/kv/deleterange", "key", []byte("/shop/b")) }},
		{"10.0.0.1:80*1, [fd00::3]:80*1", func() { server.put("/shop/a", "10.0.0.9:80") }},
		{"10.0.0.9:80*1, [fd00::3]:80*1", func() { server.put("/shop/d", "10.0.0.4"); server.put("/shop/a", "10.0.0.8:80") }},
		{"10.0.0.8:80*1, [fd00::3]:80*1", cancel},
	}
	var skipped []error
	err = s.Watch(ctx, func(found Answer) {
		skipped = found.Skipped
		if len(steps) > 0 && textOf(found.Backends) == steps[0].want {
			steps[0].next()
			steps = steps[1:]
		}
	})
	if len(steps) > 0 || len(skipped) != 1 || !strings.HasPrefix(skipped[0].Error(), "key /shop/d:1:1: LB1015") {
		t.Errorf("%d steps are left; skipped %v, error %v", len(steps), skipped, err)
	}
}

func TestACompactedRevisionOfEtcdEndsTheWatchWithoutAnError(t *testing.T) {
	t.Parallel()
	server := startEtcd(t)
	s := server.source(config.Discovery{})
	if _, err := s.Find(t.Context()); err != nil {
		t.Fatal(err)
	}
	for i := range 5 {
		server.put("/shop/a", fmt.Sprintf("10.0.0.%d:80", i+1))
	}
	server.send("/v3/kv/compaction", "revision", "6")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := s.Watch(ctx, func(Answer) {}); err != nil || ctx.Err() != nil {
		t.Errorf("the watch ended with %v, %v", err, ctx.Err())
	}
	answer, err := s.Find(t.Context())
	if got := textOf(answer.Backends); err != nil || got != "10.0.0.5:80*1" {
		t.Errorf("found %s, error %v", got, err)
	}
}

func TestEtcdGetsThePasswordOfTheTokenFile(t *testing.T) {
	t.Parallel()
	server := startEtcd(t)
	server.put("/shop/a", "10.0.0.1:80")
	server.send("/v3/auth/user/add", "name", "root", "password", "a:b")
	server.send("/v3/auth/user/grant", "user", "root", "role", "root")
	server.send("/v3/auth/enable")
	for secret, want := range map[string]string{
		"":           "user name is empty",
		"root":       "does not have the form USER:PASSWORD",
		"root:c":     "authentication failed, invalid user ID or password",
		"root:a:b\n": "",
	} {
		d := config.Discovery{}
		if secret != "" {
			d.TokenFile = writeFile(t, secret)
		}
		answer, err := server.source(d).Find(t.Context())
		if want == "" && (err != nil || len(answer.Backends) != 1) || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("with %q: found %v, error %v, want %s", secret, answer.Backends, err, want)
		}
	}
}
