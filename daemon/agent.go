//go:build linux

package daemon

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l4"
)

// backendOptions holds the flags of lbd agent.
type backendOptions struct {
	interfaces, vips, from []string
	pins, runDir           string
	remove                 bool
}

func newAgent() *cobra.Command {
	var o backendOptions
	c := &cobra.Command{
		Use: "agent --interface NAME --vip ADDRESS --from NETWORK", Short: "Make this host a backend of L4 services",
		Args: usage(cobra.NoArgs),
		Long: `Make this host a backend of L4 services. The host decapsulates the packets of the
load balancer's nodes (forward: ipip and gue), accepts packets for the VIPs, and does
not answer ARP requests for them. The server must listen on all addresses or on the
VIP, which becomes an address of lo, and replies to clients directly.

If the host receives a TCP segment for a connection that it does not know, it returns
the segment to the node. The node can then find the right backend.

The command configures the kernel and exits. The settings last until --remove or a
reboot. Run it again with other flags to change them. The unit lbd-agent.service runs
it at each boot, with the flags in /etc/lbd/agent.conf.`,
		Example: `  lbd agent --interface eth0 --vip 192.0.2.10 --vip 2001:db8::10 --from 10.0.0.0/24
  lbd agent --interface eth0 --remove`,
	}
	f := c.Flags()
	f.StringSliceVarP(&o.interfaces, "interface", "i", nil, "network interface that receives the packets; may be repeated")
	f.StringSliceVar(&o.vips, "vip", nil, "VIP of a service; may be repeated")
	f.StringSliceVar(&o.from, "from", nil, "`network` of the load balancer's nodes; may be repeated; not needed for forward: l2")
	f.StringVar(&o.pins, "pins", "/sys/fs/bpf/lbd/agent", "directory for the pinned BPF programs")
	f.StringVar(&o.runDir, "run-dir", "/run/lbd-agent", "directory for the previous kernel settings, which --remove restores")
	f.BoolVar(&o.remove, "remove", false, "remove the programs and restore the previous settings")
	c.RunE = func(c *cobra.Command, _ []string) error { return o.run(c) }
	return c
}

func (o backendOptions) run(c *cobra.Command) error {
	options := l4.Options{
		Required: true, Backend: true,
		Interfaces: o.interfaces, Pins: o.pins, RunDir: o.runDir,
	}
	if o.remove {
		if err := l4.Detach(options); err != nil {
			return codedError{exitMissing, err}
		}
		fmt.Fprintln(c.OutOrStdout(), "removed", o.pins)
		return nil
	}
	s, err := o.steering()
	if err != nil {
		return codedError{exitUsage, err}
	}
	d, err := l4.Open(options)
	if err != nil {
		return codedError{exitMissing, err}
	}
	err = d.Apply(s)
	notes := d.Report().Notes
	if err := errors.Join(err, d.Close()); err != nil {
		return err
	}
	for _, name := range o.interfaces {
		fmt.Fprintf(c.OutOrStdout(), "%s: accepts packets for %s from %s\n",
			name, strings.Join(o.vips, ", "), cmp.Or(strings.Join(o.from, ", "), "its link"))
	}
	for _, note := range notes {
		fmt.Fprintln(c.OutOrStdout(), "note:", note)
	}
	return nil
}

// steering parses the --vip and --from flags into the state for the datapath.
func (o backendOptions) steering() (s steering.Steering, err error) {
	if len(o.interfaces) == 0 || len(o.vips) == 0 {
		return s, errors.New("--interface and --vip are required; see lbd agent --help")
	}
	for _, text := range o.vips {
		a, err := netip.ParseAddr(text)
		if err != nil {
			return s, fmt.Errorf("--vip %s is not an address", text)
		}
		s.VIPs = append(s.VIPs, steering.VIP{Addr: a.Unmap(), Protocol: terms.TCP}, steering.VIP{Addr: a.Unmap(), Protocol: terms.UDP})
	}
	for _, text := range o.from {
		p, err := netip.ParsePrefix(text)
		if a, single := netip.ParseAddr(text); single == nil {
			p, err = netip.PrefixFrom(a, a.BitLen()), nil
		}
		if err != nil {
			return s, fmt.Errorf("--from %s is not a network", text)
		}
		s.Sources = append(s.Sources, steering.SteeredSource{Prefix: p, Trusted: true})
	}
	return s, nil
}
