package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	faultTime = 30 * time.Second
	portRate  = 2 // Mbit/s
	// controlRate is the gossip and heartbeat traffic that a node receives, in bit/s. That is nothing on a real port, but it
	// turns a load of 113 % on these slow ones into 116 %. The twin has no such traffic, so its flood is larger by as much.
	controlRate = 50_000
)

type fault struct {
	name          string
	victim        string // "": it hits all nodes
	length        time.Duration
	apply         action
	needsReaction bool // the cluster must fail fewer than half as many connections as the twin
}

// An action causes a fault, and repairs it when ctx ends.
type action func(ctx context.Context, s *site) error

// drawFaults returns each kind of fault once, in random order and strength.
func drawFaults(random *rand.Rand, mode string) []fault {
	between := func(least, most int) int { return least + random.IntN(most-least+1) }
	load, loss, rejected := between(110, 150), between(10, 30), between(50, 70)
	workersPause, supervisorsPause := time.Duration(between(6, 15))*time.Second, time.Duration(between(1, 10))*time.Second
	if mode == "bfd" {
		supervisorsPause = time.Second // the supervisor sends BFD, so the router must take a longer pause for a death
	}
	one := nodes[random.IntN(len(nodes))]
	const betweenNodes = "ip saddr 10.88.0.1-10.88.0.5 ip daddr 10.88.0.1-10.88.0.5"
	all := []fault{
		{name: fmt.Sprintf("the switch ports get %d %% of their capacity", load), length: faultTime, apply: fillPorts(load)},
		{name: fmt.Sprintf("%d %% of the packets between nodes are lost", loss), length: faultTime,
			apply: drop(fmt.Sprintf("%s numgen random mod 100 < %d", betweenNodes, loss))},
		{name: fmt.Sprintf("a side pool answers %d %% with 503", rejected), length: faultTime, apply: reject(rejected)},
		{name: fmt.Sprintf("a side pool drops %d %% of its SYNs", rejected), length: faultTime,
			apply: drop(fmt.Sprintf("tcp dport %d tcp flags syn numgen random mod 100 < %d", sidePort, rejected))},
		{name: fmt.Sprint("all workers pause for ", workersPause), length: workersPause, apply: pauseWorkers(nodes...)},
		{name: fmt.Sprint("all supervisors pause for ", supervisorsPause), length: supervisorsPause, apply: pauseSupervisors(nodes...)},
		{name: "all nodes are upgraded in turn", length: 10 * time.Second, apply: unlessTwin(upgrade)},
		{name: "all disks hang during a reload", length: 10 * time.Second, apply: unlessTwin(hangDisks)},
		{name: "a stranger completes no handshake with " + one, length: faultTime, // the switch stands for its choice of ports
			apply: together(knock, drop(fmt.Sprintf("iifname %s tcp sport %d", one, quietPort)))},
		{name: one + " loses power", victim: one, length: 20 * time.Second, needsReaction: true, apply: cutPower(one, 0)},
		{name: one + " loses power while all disks hang", victim: one, length: 20 * time.Second, needsReaction: true,
			apply: together(unlessTwin(hangDisks), cutPower(one, 2*time.Second))},
		{name: "the supervisor of " + one + " pauses", victim: one, length: 10 * time.Second, apply: pauseSupervisors(one)},
		{name: "the workers of " + one + " pause", victim: one, length: workersPause, apply: pauseWorkers(one)},
		{name: "the port of " + one + " may not send from the VIP", victim: one, length: 2 * faultTime, needsReaction: true,
			apply: drop(fmt.Sprintf("iifname %s ip saddr { %s, %s }", one, lanVIP, routedVIP))},
	}
	random.Shuffle(len(all), func(i, k int) { all[i], all[k] = all[k], all[i] })
	return all
}

// drop lets the switch drop the frames that match.
func drop(match string) action {
	return func(ctx context.Context, s *site) error {
		const table = "add table bridge loss; add chain bridge loss f { type filter hook forward priority 0; };"
		if err := lan.Command(s.Bridge, "nft", "%s add rule bridge loss f %s drop", table, match); err != nil {
			return err
		}
		<-ctx.Done()
		return lan.Command(s.Bridge, "nft", "delete table bridge loss")
	}
}

func reject(percent int) action {
	return func(ctx context.Context, s *site) error {
		s.rejected.Store(int32(percent))
		<-ctx.Done()
		s.rejected.Store(0)
		return nil
	}
}

func pauseWorkers(names ...string) action {
	return func(ctx context.Context, s *site) error { return pause(ctx, s.workers, names) }
}

func pauseSupervisors(names ...string) action {
	return unlessTwin(func(ctx context.Context, s *site) error { return pause(ctx, s.supervisors, names) })
}

// unlessTwin leaves the twin alone, because its supervisors must stay stopped.
func unlessTwin(do action) action {
	return func(ctx context.Context, s *site) (err error) {
		if !s.isTwin {
			err = do(ctx, s)
		}
		<-ctx.Done()
		return err
	}
}

func together(first, second action) action {
	return func(ctx context.Context, s *site) error {
		result := make(chan error)
		go func() { result <- first(ctx, s) }()
		return errors.Join(second(ctx, s), <-result)
	}
}

func upgrade(_ context.Context, s *site) (err error) {
	for _, name := range nodes {
		err = errors.Join(err, s.Node(name).Ctl("upgrade"))
	}
	return err
}

// hangDisks freezes the file system of all data directories, and gives each node a new configuration to save there.
func hangDisks(ctx context.Context, s *site) error {
	s.edits++
	err := errors.Join(s.configure(), onHost("fsfreeze", "-f", s.disk()), send(syscall.SIGHUP, s.supervisors, nodes))
	<-ctx.Done()
	return errors.Join(err, onHost("fsfreeze", "-u", s.disk()))
}

// cutPower takes a node off the network after a delay, and restarts it at the end. That of the twin only gets its link back.
func cutPower(name string, after time.Duration) action {
	return func(ctx context.Context, s *site) error {
		rig.Sleep(ctx, after)
		err := s.Hosts.SetLinks(s.Bridge, name, "down")
		if s.isTwin {
			<-ctx.Done()
			return errors.Join(err, s.Hosts.SetLinks(s.Bridge, name, "up"))
		}
		err = errors.Join(err, s.PowerOff(name))
		<-ctx.Done()
		<-s.Node(name).Supervisor.Ended // a process that waits for a frozen disk ends only after the thaw
		return errors.Join(err, s.start(name))
	}
}

// knock connects to the listener that has no other clients.
func knock(ctx context.Context, s *site) error {
	flows.Every(ctx, 2*connectEvery, func(int) {
		if f, err := s.client(target{"tcp", quietPort}).Dial(ctx); err == nil { // some attempts are meant to fail
			f.Close()
		}
	})
	return nil
}

func pause(ctx context.Context, pids map[string]int, names []string) error {
	err := send(syscall.SIGSTOP, pids, names)
	<-ctx.Done()
	return errors.Join(err, send(syscall.SIGCONT, pids, names))
}

func send(signal syscall.Signal, pids map[string]int, names []string) (err error) {
	for _, name := range names {
		err = errors.Join(err, syscall.Kill(pids[name], signal))
	}
	return err
}

// fillPorts slows down the switch ports of all nodes, and sends more than they carry. The switch has no priority queues.
func fillPorts(percent int) action {
	return func(ctx context.Context, s *site) (err error) {
		for _, name := range nodes {
			err = errors.Join(err,
				lan.Command(s.Bridge, "tc", "qdisc add dev %s root handle 1: tbf rate %dmbit burst 4k limit 99k", name, portRate),
				lan.Command(s.Bridge, "tc", "qdisc add dev %s parent 1:1 pfifo limit 50", name))
		}
		rate := portRate * 1e6 * percent / 100
		if s.isTwin {
			rate += controlRate
		}
		if s.mode != "arp" { // with ARP, one port receives everything
			rate *= len(nodes)
		}
		err = errors.Join(err, s.Client.Do(func() error { return flood(ctx, s.vip(), rate) }))
		for _, name := range nodes {
			err = errors.Join(err, lan.Command(s.Bridge, "tc", "qdisc del dev %s root", name))
		}
		return err
	}
}

// flood sends datagrams to closed ports of the VIP at random times. The ports are random too, so the router spreads them evenly.
func flood(ctx context.Context, vip string, bitsPerSecond int) error {
	const frame, headers = 1250, 42
	mean := time.Second * 8 * frame / time.Duration(bitsPerSecond)
	conn, err := net.ListenUDP("udp4", nil)
	if err != nil {
		return err
	}
	defer conn.Close()
	to, payload := netip.MustParseAddr(vip), make([]byte, frame-headers)
	for due := time.Now(); ctx.Err() == nil; due = due.Add(time.Duration(rand.ExpFloat64() * float64(mean))) {
		time.Sleep(time.Until(due))
		_, _ = conn.WriteToUDPAddrPort(payload, netip.AddrPortFrom(to, 10_000+rand.N[uint16](50_000))) // many get lost anyway
	}
	return nil
}
