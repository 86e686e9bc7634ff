package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// event is a change of the site.
type event struct {
	name string
	do   func(context.Context) error
	// cuts is the number of times that drain.timeout can end a connection which is never closed.
	// The return of a node is one of them, because it moves rows.
	cuts int
	// deaths is the number of times that each client can lose its connection with a node.
	deaths int
}

func (s *site) events() []event {
	return []event{
		{name: "none", do: func(context.Context) error { return nil }},
		{name: "five reloads", do: s.reloadOften},
		{name: "etcd restarts", do: s.restartEtcd},
		{name: "a backend is replaced", do: s.replaceBackend},
		{name: "each node drains", do: s.drainNodes, cuts: 2 * len(lan.Nodes)},
		{name: "all nodes are upgraded", do: func(context.Context) error { return s.CtlAll("upgrade", "--wait") }},
		{name: "each node dies", do: s.killNodes, deaths: len(lan.Nodes), cuts: len(lan.Nodes)},
		{name: "a canary is promoted", do: s.release},
	}
}

// reload applies the configuration with one more route, for a host that no user visits.
func (s *site) reload(host string) error {
	return s.apply("pool: shop\n  - { match: { host: " + host + ".example }, respond: { status: 410 } }")
}

func (s *site) reloadOften(ctx context.Context) (err error) {
	for i := 0; i < 5 && err == nil; i++ {
		err = errors.Join(s.reload(fmt.Sprint("reload-", i)), s.users.await(ctx))
	}
	return err
}

// restartEtcd also reloads during the outage, which must keep the discovered backends.
func (s *site) restartEtcd(ctx context.Context) error {
	s.running["etcd"]()
	return errors.Join(s.reload("without-etcd"), s.users.await(ctx), s.startEtcd(ctx))
}

// replaceBackend adds instance 3 of the shop. Then it drains, stops and removes instance 1.
func (s *site) replaceBackend(ctx context.Context) error {
	if err := errors.Join(s.startShop(ctx, 3), s.register("put", 3)); err != nil {
		return err
	}
	grown := func(p admin.Pool) bool { return p.Name == "shop" && p.Usable == 3 }
	if err := s.await(ctx, "the new backend", func(now rig.Status) bool { return slices.ContainsFunc(now.Pools, grown) }); err != nil {
		return err
	}
	for pool, address := range backends(1) {
		if err := s.CtlAll("backend", "drain", pool+"/"+address, "--wait"); err != nil {
			return err
		}
	}
	s.running["shop-1"]()
	return s.register("deleterange", 1)
}

func (s *site) drainNodes(ctx context.Context) error {
	for _, n := range lan.Nodes {
		if err := errors.Join(s.Node(n).Ctl("node", "drain", "--wait"), s.Node(n).Ctl("node", "undrain"), s.awaitServing(ctx)); err != nil {
			return err
		}
	}
	return s.awaitMoves(ctx)
}

// killNodes cuts the power of one node after the other, until all users work without it. So each
// connection is hit, and so is the node that replies to ARP.
func (s *site) killNodes(ctx context.Context) error {
	for _, n := range lan.Nodes {
		if err := errors.Join(s.PowerOff(n), s.users.await(ctx), s.PowerOn(n), s.awaitServing(ctx)); err != nil {
			return err
		}
	}
	return s.awaitMoves(ctx)
}

// awaitMoves returns when no connection depends on an earlier epoch, so that the return of a node
// has no effects during the next event.
func (s *site) awaitMoves(ctx context.Context) error {
	return rig.Until(ctx, patience, s.Node(lan.Nodes[0]).HasOneEpoch)
}

// release moves the shop to instance 4. The limit of the latency is wide, because all programs share
// the CPUs.
func (s *site) release(ctx context.Context) error {
	if err := s.apply("split: { shop: 1, next: 1 }\n    promote: { canary: next, after: 10s, requests: 10, latency: 10x }"); err != nil {
		return err
	}
	return s.await(ctx, "the promotion", func(now rig.Status) bool {
		return len(now.Canaries) == 1 && now.Canaries[0].State == api.CanaryPromoted
	})
}
