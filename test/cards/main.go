// Command cards tests lbd on the real drivers of network cards, which veth cannot replace: they restart their card for XDP,
// reject it for some settings, and select receive queues. It runs in the virtual machine that test/cards/run starts.
// test/kernels runs its setups for virtio on other kernels.
//
// A node gets one card after the other. A client sends data through a listener and each kind of service, and a backend
// with an igb card returns it. The last line says what held.
package main

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
)

// The cards, in the order of test/cards/run.
const (
	backendCard = iota + 1
	igb
	e1000e
	vmxnet3
	virtio
	fixedGRO // has no cable
)

// A setup is a node with one card.
type setup struct {
	name      string
	card, mtu int
	above     string // the arguments of ip link add for an interface above the card, which then has the address
	mode      string // the expected XDP mode
	checks    []check
}

type check struct {
	sentence string
	run      func(*node) error
}

var (
	forwards  = check{"a listener and services by nat, gue, ipip and l2 carry data", (*node).forwards}
	waits     = check{"the attachment takes the link down, and lbd waits for it", (*node).waitedForLink}
	spreads   = check{"gue uses all receive queues of the backend", (*node).spreadsTunnel}
	keepsLink = check{"a restart keeps the link", (*node).restartKeepsLink}
	keepsHash = check{"a node of a cluster sets, repairs and restores the hash of UDP", (*node).reconcilesHash}
	namesMTU  = check{"status and doctor name the MTU, also after a restart", (*node).namesMTU}
	namesGRO  = check{"status and doctor name hardware GRO", (*node).namesGRO}
	dropsNone = check{"the counter of frames that the driver drops is 0", (*node).exportsDrops}

	setups = []setup{
		{"igb", igb, 1560, "", "native", []check{waits, forwards, spreads, dropsNone, keepsLink, keepsHash}},
		{"igb-vlan", igb, 3046, "link eth0 type vlan id 7", "native", []check{forwards}},
		{"igb-9000", igb, 9000, "", "generic", []check{forwards, namesMTU}},
		{"e1000e", e1000e, 1560, "", "generic", []check{forwards}},
		{"e1000e-bridge", e1000e, 1560, "type bridge", "generic", []check{forwards}},
		{"vmxnet3", vmxnet3, 1560, "", "native", []check{forwards}},
		{"virtio", virtio, 1560, "", "native", []check{forwards}},
		{"virtio-9000", virtio, 9000, "", "native", []check{forwards}},
		{"virtio-fixed-gro", fixedGRO, 1560, "", "generic", []check{namesGRO}},
	}
)

var lbd = flag.String("lbd", "bin/lbd", "the daemon; lbctl is beside it")

func main() {
	only := flag.String("only", "", "run only these setups, such as igb,e1000e")
	flag.Parse()
	if err := prove(strings.FieldsFunc(*only, func(r rune) bool { return r == ',' })); err != nil {
		fmt.Fprintln(os.Stderr, "cards:", err)
		os.Exit(1)
	}
}

// prove removes nothing, because the machine ends with it.
func prove(only []string) error {
	for _, name := range only {
		if !slices.ContainsFunc(setups, func(s setup) bool { return s.name == name }) {
			return fmt.Errorf("there is no setup %q; see test/cards/main.go", name)
		}
	}
	chosen := slices.DeleteFunc(slices.Clone(setups), func(s setup) bool { return len(only) > 0 && !slices.Contains(only, s.name) })
	s, err := newSite(chosen)
	if err != nil {
		return err
	}
	checks, failed := 0, 0
	report := func(name, sentence string, err error) {
		checks++
		if err != nil {
			failed++
			fmt.Printf("FAILED %-17s %s: %v\n", name, sentence, err)
		} else {
			fmt.Printf("ok     %-17s %s\n", name, sentence)
		}
	}
	report("backend", "lbd agent keeps the link", s.startAgent())
	for _, one := range chosen {
		n := s.newNode(one)
		if err := n.connect(); err != nil {
			return err
		}
		err := n.start()
		report(one.name, "XDP is "+one.mode, err)
		for _, c := range one.checks {
			if err == nil {
				report(one.name, c.sentence, c.run(n))
			}
		}
		if err := n.remove(); err != nil {
			return err
		}
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d checks failed", failed, checks)
	}
	fmt.Printf("held: all %d checks\n", checks)
	return nil
}
