package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
	"github.com/cirque-lb/lb/l4"
)

func eventually(f func() error) error { return rig.Until(context.Background(), patience, f) }

// exchange sends bytes to the VIP by a new connection, and verifies their echo.
func (n *node) exchange(kind string, size int) error {
	c, err := n.site.Bridge.DialEcho("tcp", netip.AddrPortFrom(vip, ports[kind]), 5*time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Exchange(size, 5*time.Second)
}

func (n *node) forwards() error {
	var errs []error
	for _, kind := range slices.Sorted(maps.Keys(ports)) {
		err := eventually(func() error { return n.exchange(kind, 1) })
		if err == nil {
			err = n.exchange(kind, 100_000)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", kind, err))
		}
	}
	if errs != nil {
		status, _ := n.CtlOutput("status") // it fails if there are problems
		errs = append(errs, errors.New(string(status)))
	}
	return errors.Join(errs...)
}

func (n *node) waitedForLink() error {
	return contains(n.log(), "waiting for the link")
}

func (n *node) restartKeepsLink() error {
	return keepingLink(n.ns, func() error { return errors.Join(n.restart(), n.forwards()) })
}

var queuePackets = regexp.MustCompile(`rx_queue_\d+_packets: (\d+)`)

func (n *node) spreadsTunnel() error {
	const connections = 100
	var packets [2]int
	add := func(sign int) error {
		out, err := n.site.backend.Command("ethtool", "-S", "eth0").Output()
		for i, match := range queuePackets.FindAllSubmatch(out, len(packets)) {
			count, _ := strconv.Atoi(string(match[1]))
			packets[i] += sign * count
		}
		return err
	}
	err := add(-1)
	for i := 0; i < connections && err == nil; i++ {
		err = n.exchange("gue", 1)
	}
	if err := errors.Join(err, add(1)); err != nil {
		return err
	}
	fmt.Println("       packets by queue:", packets)
	if 4*slices.Min(packets[:]) < packets[0]+packets[1] {
		return errors.New("a queue has less than a quarter")
	}
	return nil
}

// exportsDrops cannot cause a drop, because qemu empties a transmit ring at once.
func (n *node) exportsDrops() error {
	page, err := n.Metrics()
	return errors.Join(err, contains(string(page), `lbd_xdp_driver_drops_total{interface="eth0"} 0`))
}

// reconcilesHash opens the fast path itself, because a whole cluster would be slow here.
func (n *node) reconcilesHash() error {
	hasPorts := func(want bool) error {
		out, err := n.ns.Command("ethtool", "-n", "eth0", "rx-flow-hash", "udp4").Output()
		if err == nil && strings.Contains(string(out), "L4 bytes") != want {
			err = fmt.Errorf("ports in the hash: want %t, got: %s", want, out)
		}
		return err
	}
	if err := errors.Join(n.detach(), lan.Command(n.ns, "ethtool", "-L eth0 combined 2"), hasPorts(false)); err != nil {
		return err
	}
	o := l4.Options{Interfaces: []string{"eth0"}, Clustered: true, Address: nodeAddress, Pins: n.site.Pins() + "/clustered", RunDir: n.Dir}
	return n.ns.Do(func() error {
		d, err := l4.Open(o)
		if err != nil {
			return err
		}
		var none steering.Steering
		return errors.Join(d.Apply(none), hasPorts(true),
			lan.Command(n.ns, "ethtool", "-N eth0 rx-flow-hash udp4 sd"), d.Apply(none), hasPorts(true),
			d.Close(), l4.Detach(o), hasPorts(false))
	})
}

func (n *node) namesMTU() error {
	const cause = "the MTU of eth0 is 9000, and igb permits 3046"
	return errors.Join(n.reports(cause, cause), n.restart(), n.reports(cause, "ip link set eth0 mtu 3046"))
}

func (n *node) namesGRO() error {
	return n.reports("rx-gro-hw off: the driver keeps the setting", "uploads stall")
}

// reports looks for texts in the output of lbctl status and lbctl doctor. Their exit codes depend on their findings.
func (n *node) reports(inStatus, inDoctor string) error {
	doctor, _ := n.ns.Command(n.LBCtl, "--addr", n.Socket(), "doctor", "-c", n.File).CombinedOutput()
	return errors.Join(contains(string(doctor), inDoctor), eventually(func() error {
		status, _ := n.CtlOutput("status", "-o", "json")
		return contains(string(status), inStatus)
	}))
}

func contains(text, part string) error {
	if !strings.Contains(text, part) {
		return fmt.Errorf("%q is missing in:\n%s", part, text)
	}
	return nil
}
