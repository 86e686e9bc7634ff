package main

import (
	"errors"
	"net"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
)

// A veth hands its peer a socket buffer. So the kernel's stack gets that buffer for nothing, while XDP must first copy the
// packet out of it. A card does the opposite: XDP gets the frame for nothing, and the stack must build a socket buffer.

// connectLikeCard joins a host and the node through a namespace that turns the host's packets into XDP frames. The node's
// interface also gets checksum and segmentation offloads.
func (p *path) connectLikeCard(host, node l4test.End) error {
	far, near := l4test.End{In: p.wire, Name: host.Name + "w"}, l4test.End{In: p.wire, Name: node.Name + "w"}
	p.links = append(p.links, host, far, node, near)
	return errors.Join(p.Network.Connect(host, far, 1500), p.Network.Connect(node, near, 1500),
		lan.Command(p.node, "ethtool", "-K %s tx on tso on", node.Name),
		lan.Command(p.wire, "ethtool", "-K %s tx on tso on", far.Name),
		// Otherwise the sender's thread would handle datagrams, and not the thread of the interface.
		lan.Command(p.wire, "ethtool", "-K %s rx-udp-gro-forwarding on", near.Name),
		lan.Command(host.In, "ethtool", "-K %s rx-udp-gro-forwarding on", host.Name),
		p.redirect(p.wire, far.Name, near.Name, ebpf.XDP, nil), p.redirect(p.wire, near.Name, far.Name, ebpf.SchedCLS, nil))
}

// startBareXDP sets up the limit for any XDP program: it only replaces the MAC address and redirects.
func (p *path) startBareXDP() error {
	var client, backend *net.Interface
	err := errors.Join(p.startRouting(),
		p.client.Do(func() (err error) { client, err = net.InterfaceByName(p.name + "c"); return err }),
		p.backend.Do(func() (err error) { backend, err = net.InterfaceByName(p.name + "b"); return err }))
	if err != nil {
		return err
	}
	return errors.Join(p.redirect(p.node, p.name+"in", p.name+"out", ebpf.XDP, sendIPv4To(backend.HardwareAddr)),
		p.redirect(p.node, p.name+"out", p.name+"in", ebpf.XDP, sendIPv4To(client.HardwareAddr)))
}

// sendIPv4To returns XDP code that writes the destination of an IPv4 frame, and passes other frames to the kernel.
func sendIPv4To(mac net.HardwareAddr) asm.Instructions {
	const data, dataEnd, etherType, ipv4, xdpPass = 0, 4, 12, 0x0008, 2
	code := asm.Instructions{
		asm.LoadMem(asm.R2, asm.R1, data, asm.Word), asm.LoadMem(asm.R3, asm.R1, dataEnd, asm.Word),
		asm.Mov.Reg(asm.R4, asm.R2), asm.Add.Imm(asm.R4, etherType+2), asm.JGT.Reg(asm.R4, asm.R3, "pass"),
		asm.LoadMem(asm.R4, asm.R2, etherType, asm.Half), asm.JEq.Imm(asm.R4, ipv4, "write"),
		asm.Mov.Imm(asm.R0, xdpPass).WithSymbol("pass"), asm.Return(),
		asm.StoreImm(asm.R2, 0, int64(mac[0]), asm.Byte).WithSymbol("write"),
	}
	for i := 1; i < len(mac); i++ {
		code = append(code, asm.StoreImm(asm.R2, int16(i), int64(mac[i]), asm.Byte))
	}
	return code
}

// redirect runs some code for each packet that arrives at one interface, and then sends the packet out of another.
func (p *path) redirect(in *l4test.Namespace, from, to string, kind ebpf.ProgramType, code asm.Instructions) error {
	return in.Do(func() error {
		a, errA := net.InterfaceByName(from)
		b, errB := net.InterfaceByName(to)
		if err := errors.Join(errA, errB); err != nil {
			return err
		}
		code = append(code, asm.Mov.Imm(asm.R1, int32(b.Index)), asm.Mov.Imm(asm.R2, 0), asm.FnRedirect.Call(), asm.Return())
		program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: "redirect", Type: kind, Instructions: code, License: "Dual BSD/GPL"})
		if err != nil {
			return err
		}
		defer program.Close()
		var l link.Link
		if kind == ebpf.XDP {
			l, err = link.AttachXDP(link.XDPOptions{Program: program, Interface: a.Index, Flags: link.XDPDriverMode})
		} else {
			l, err = link.AttachTCX(link.TCXOptions{Program: program, Interface: a.Index, Attach: ebpf.AttachTCXIngress})
		}
		p.programs = append(p.programs, l)
		return err
	})
}
