package l4

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/cilium/ebpf"

	"github.com/cirque-lb/lb/bpf"
)

// sourcePorts finds the source ports for NAT flows. NAT uses only ports that the kernel never assigns to the node's own
// sockets. With other ports, a flow and a health check could end up with the same addresses and ports. The sysctl files
// are kept open, because they belong to the network namespace in which they were opened.
type sourcePorts struct {
	ephemeral, reserved *os.File
	written             [2]string // the files' contents at the last write
	count               int
}

const firstSourcePort = 1024 // stay above the privileged ports, which some servers trust

func openSourcePorts() (*sourcePorts, error) {
	// Despite their paths, these two sysctls apply to IPv6 as well.
	ephemeral, err := os.Open("/proc/sys/net/ipv4/ip_local_port_range")
	if err != nil {
		return nil, err
	}
	reserved, err := os.Open("/proc/sys/net/ipv4/ip_local_reserved_ports")
	if err != nil {
		return nil, errors.Join(err, ephemeral.Close())
	}
	return &sourcePorts{ephemeral: ephemeral, reserved: reserved}, nil
}

func (p *sourcePorts) close() error { return errors.Join(p.ephemeral.Close(), p.reserved.Close()) }

// write updates the map if the sysctls have changed.
func (p *sourcePorts) write(m *ebpf.Map) error {
	var now [2]string
	// The buffer must fit the whole file, because the kernel cannot return the list of ports in several reads.
	text := make([]byte, 16<<10)
	for i, f := range []*os.File{p.ephemeral, p.reserved} {
		n, err := f.ReadAt(text, 0)
		if ignoring(io.EOF, err) != nil {
			return fmt.Errorf("find source ports for NAT: %w", err)
		}
		now[i] = string(text[:n])
	}
	if now == p.written {
		return nil
	}
	ports := unusedPorts(now[0], now[1])
	if err := m.Put(uint32(0), ports); err != nil {
		return fmt.Errorf("write the source ports for NAT: %w", err)
	}
	p.written, p.count = now, int(ports.Count)
	return nil
}

// unusedPorts returns the ports outside the ephemeral range, together with the ports in the reserved list. The range
// looks like "32768 60999", and the list like "40000-49999,50005".
func unusedPorts(ephemeral, reserved string) *bpf.NATPorts {
	ports := new(bpf.NATPorts)
	var used [len(ports.Port)]bool
	mark := func(span string, as bool) {
		var first, last uint16
		_, _ = fmt.Sscan(strings.Replace(span, "-", " ", 1), &first, &last) // last is missing for a single port
		for port := int(first); port <= int(max(first, last)); port++ {
			used[port] = as
		}
	}
	mark(ephemeral, true)
	for span := range strings.SplitSeq(reserved, ",") {
		mark(span, false)
	}
	used[bpf.TunnelPort] = true
	for port := firstSourcePort; port < len(used); port++ {
		if !used[port] {
			ports.Port[ports.Count] = uint16(port)
			ports.Count++
		}
	}
	return ports
}
