package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	servers  = "10.88.0.101" // the host of all backends
	etcd     = "http://" + servers + ":2379"
	patience = 3 * time.Minute // for each condition, on a busy machine as well
)

// site is three nodes, a host with all servers, and one with all users.
type site struct {
	*lan.LAN
	tools
	users           users
	servers, client *l4test.Namespace
	running         map[string]func() // stops a server, by its name
}

// start returns when the nodes serve the site.
func (s *site) start(ctx context.Context) (err error) {
	s.client, err = s.Join("client", 100)
	if err != nil {
		return err
	}
	s.servers, err = s.Join("servers", 101)
	if err != nil {
		return err
	}
	ca := certtest.New("applications")
	pair := ca.Issue(time.Hour, "site", "shop.example", "id.example", "api.example", "db.example")
	if err := errors.Join(pair.Write(s.Dir, "site"), os.WriteFile(filepath.Join(s.Dir, "ca.pem"), ca.PEM(), 0o644),
		s.startServers(ctx)); err != nil {
		return err
	}
	for i, n := range lan.Nodes {
		if _, err := s.Join(n, i+1); err != nil {
			return err
		}
		settings := fmt.Sprintf("announce: { l2: { interfaces: [eth0] } }\ncache: { memory: 32MiB }\nlog: { access: %s/%s-access.log }",
			s.Dir, n)
		if err := errors.Join(s.Install(n, i+1, settings), s.PowerOn(n)); err != nil {
			return err
		}
	}
	if err := rig.Until(ctx, patience, func() error { return s.apply("pool: shop") }); err != nil {
		return err
	}
	return s.awaitServing(ctx)
}

func (s *site) startServers(ctx context.Context) error {
	if err := s.startPostgres(ctx); err != nil {
		return err
	}
	if err := errors.Join(s.startEtcd(ctx), s.serve(ctx, "id", 3000, "node", "id.js"),
		s.serve(ctx, "oauth2-proxy", 4180, "./oauth2-proxy", "--config", "oauth2-proxy.cfg")); err != nil {
		return err
	}
	return errors.Join(s.startShop(ctx, 1), s.startShop(ctx, 2), s.startShop(ctx, 4), s.register("put", 1), s.register("put", 2))
}

func (s *site) startPostgres(ctx context.Context) error {
	const unprivileged = "--reuid postgres --regid postgres --clear-groups"
	data := filepath.Join(s.Dir, "postgres")
	if err := errors.Join(lan.Command(s.servers, "install", "-d -o postgres %s", data),
		lan.Command(s.servers, "setpriv", "%s %s/initdb --no-sync --no-locale -D %s", unprivileged, s.postgres, data),
		os.WriteFile(filepath.Join(data, "pg_hba.conf"), []byte("host all all samenet trust\n"), 0o600)); err != nil {
		return err
	}
	if err := s.serve(ctx, "postgres", 5432,
		"setpriv", append(strings.Fields(unprivileged), s.postgres+
			"/postgres", "-F", "-D", data, "-k", data, "-h", servers)...); err != nil {
		return err
	}
	const tables = "create table orders (id int primary key); create table messages (id serial, author text, text text unique)"
	return rig.Until(ctx, patience, func() error { return s.servers.Command(s.psql, "-h", servers, "-U", "postgres", "-c", tables).Run() })
}

func (s *site) startEtcd(ctx context.Context) error {
	return s.serve(ctx, "etcd", 2379, "etcd", "--data-dir", filepath.Join(s.Dir, "etcd"), "--listen-client-urls",
		etcd, "--advertise-client-urls", etcd)
}

func (s *site) startShop(ctx context.Context, instance int) error {
	return s.serve(ctx, fmt.Sprint("shop-", instance), 9000+instance, "node", "shop.js", fmt.Sprint(instance))
}

// serve starts a server, and returns when it listens.
func (s *site) serve(ctx context.Context, name string, port int, program string, args ...string) error {
	c := s.inWork(s.servers.Command(program, args...))
	server, err := rig.StartDaemon(c, filepath.Join(s.Dir, name+".log"))
	if err != nil {
		return err
	}
	s.running[name] = func() { _ = server.End(syscall.SIGINT, patience) } // it may have ended
	return rig.Until(ctx, patience, func() error {
		if out, _ := s.servers.Command("ss", "-Hltn", fmt.Sprint("sport = :", port)).Output(); len(out) == 0 {
			return fmt.Errorf("%s does not listen", name)
		}
		return nil
	})
}

// inWork lets a program run beside its files, and without the proxy settings of the environment.
func (s *site) inWork(c *exec.Cmd) *exec.Cmd {
	c.Dir, c.Env = s.work, []string{"PATH=" + os.Getenv("PATH"), "HOME=" + s.Dir, "TMPDIR=" + s.Dir}
	return c
}

// backends returns the addresses of an instance of the shop, by pool.
func backends(instance int) map[string]string {
	return map[string]string{"shop": fmt.Sprint(servers, ":", 8000+instance), "stock": fmt.Sprint(servers, ":", 9000+instance)}
}

// register changes the keys of an instance in etcd. The operation is put or deleterange.
func (s *site) register(operation string, instance int) (err error) {
	for pool, address := range backends(instance) {
		body, _ := json.Marshal(map[string][]byte{"key": fmt.Appendf(nil, "/%s/%d", pool, instance), "value": []byte(address)})
		err = errors.Join(err, lan.Command(s.servers, "curl", "-sS --fail --noproxy * -m 30 -d %s %s/v3/kv/%s", body, etcd, operation))
	}
	return err
}

// apply configures the cluster, with a target for the route of the shop.
func (s *site) apply(target string) error {
	text, err := programs.ReadFile("programs/site.yaml")
	objects := strings.NewReplacer("{dir}", s.Dir, "pool: shop # until the release", target).Replace(string(text))
	return errors.Join(err, s.Node(lan.Nodes[0]).Ctl("config", "adopt"), s.Apply(objects))
}

// await returns when the status of every node meets a condition.
func (s *site) await(ctx context.Context, what string, met func(rig.Status) bool) error {
	return rig.Until(ctx, patience, func() error {
		for _, n := range lan.Nodes {
			now, err := s.Node(n).Status()
			if err != nil {
				return err
			}
			if !met(now) {
				return fmt.Errorf("wait for %s: %s has %+v", what, n, now)
			}
		}
		return nil
	})
}

func (s *site) awaitServing(ctx context.Context) error {
	return s.await(ctx, "all nodes and pools", func(now rig.Status) bool {
		return now.AllServe(len(lan.Nodes)) && len(now.VIPs) == 1 && len(now.VIPs[0].Nodes) == 1 &&
			!slices.ContainsFunc(now.Pools, func(p admin.Pool) bool { return p.Usable == 0 })
	})
}

func (s *site) close() error {
	if stop := s.running["postgres"]; stop != nil {
		stop() // after SIGKILL, its shared memory would stay
	}
	return s.Close()
}
