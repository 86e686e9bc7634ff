package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

var discovery = experiment{
	name: "discovery by etcd",
	rows: []string{"requests while 5 backends replace each other", "requests in a reload while etcd is down"},
	configs: map[string]string{
		"lbd": `
  - pool: app
pools: { app: { discover: { etcd: /backends/, url: "http://{helper}" } } }`,
		"traefik": `{ retry: { attempts: 2 } }`, // as lbd does by default
	},
	run: runDiscovery,
}

func runDiscovery(t *trial) ([]result, error) {
	etcd, current := rig.FreeAddr(), t.backend("")
	stop, err := t.daemon("etcd", etcd, "--listen-client-urls=http://"+etcd, "--advertise-client-urls=http://"+etcd, "--listen-peer-urls=http://"+rig.FreeAddr())
	if err != nil {
		return nil, err
	}
	err = until(func() error { return t.register(etcd, addressOf(current)) })
	if err := errors.Join(err, t.start(1, addressOf(current), etcd, "{providers}", "--providers.etcd.endpoints={helper}", "{service}", "app@etcd")); err != nil {
		return nil, err
	}
	request := func(int) error { return t.get(nil).is(200, "") }
	replaced, err1 := during(func() error {
		for range 5 {
			next := t.backend("")
			if err := t.register(etcd, addressOf(next)); err != nil {
				return err
			}
			time.Sleep(5 * time.Second) // both proxies may collect changes for 2 s
			current.Close()
			current = next
		}
		return nil
	}, request)
	outage, err2 := during(func() error { stop(); return t.reload() }, request)
	return []result{replaced, outage}, errors.Join(err1, err2)
}

// register makes an address the only backend.
func (t *trial) register(etcd, backend string) error {
	key := "/backends/0"
	if t.proxy == "traefik" {
		key, backend = "traefik/http/services/app/loadbalancer/servers/0/url", "http://"+backend
	}
	body, err := json.Marshal(map[string][]byte{"key": []byte(key), "value": []byte(backend)})
	if err != nil {
		return err
	}
	r, err := t.client.Post("http://"+etcd+"/v3/kv/put", "application/json", bytes.NewReader(body))
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != 200 {
		return fmt.Errorf("write %s to etcd: %s", key, r.Status)
	}
	return nil
}
