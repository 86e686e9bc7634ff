package bpf

import (
	"bytes"
	_ "embed"
	"errors"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// natCompiled is nat.c. NATObjects names its parts, so the bindings of bpf2go are not kept.
//
//go:embed nat_bpfel.o
var natCompiled []byte

// Flags for NAT services.
const (
	ServedNAT = 0x40 // of Served: the rows steer the packets of this service
	VIPNAT    = 0x80 // of a VIP: one of its ports has ServedNAT
)

// NATTuple has the addresses and ports of one direction of a flow, as its packets arrive. It is
// the key of the flow table.
type NATTuple struct {
	Src, Dst     Address
	Sport, Dport [2]byte // network order
	Protocol     uint8
	Reply        bool   // backend to node; otherwise client to VIP
	Query        uint16 // ID of a DNS query, in network order; 0: none
}

// NATEntry is a value of the flow table. The entry of the replies has only Other and Expires, unless it is that of
// a DNS query, which has no other entry.
type NATEntry struct {
	Other                     NATTuple // key of the other direction
	Expires                   uint64   // monotonic ns
	Ifindex                   uint32
	Backend, Life             uint16
	SYNACK, Acknowledged      uint32 // for UDP, SYNACK is the port_state of nat_dns.h
	Answered, Established     bool
	ClientFIN, BackendFIN     bool
	ClientReset, BackendReset bool
	SYNRepeated               bool
	Unused                    uint8
}

// Closed reports whether a TCP connection has ended, as is_closed in nat_flow.h does.
func (e *NATEntry) Closed() bool {
	return e.ClientReset || e.BackendReset || e.ClientFIN && e.BackendFIN
}

// Spare reports whether the flow of a client gives up its port if no other one is free, as is_spare in nat_dns.h does.
func (e *NATEntry) Spare(client *NATTuple) bool {
	return client.Protocol == unix.IPPROTO_UDP && client.Dport == [2]byte{0, 53} && e.Answered && e.SYNACK == 0
}

// NATService has the settings of a NAT service.
type NATService struct {
	IdleTimeout uint32 // seconds
	MSS         uint32 // limit in SYN-ACKs; 0: none

	// If the nodes have a network of their own: its interface, and the one to the clients. Otherwise 0.
	Tunnel, Clients uint32
	Network, Mask   Address // of the tunnel's interface
}

// NATPorts lists the source ports of flows: the first Count entries of Port.
type NATPorts struct {
	Count uint32
	Port  [65536]uint16
}

// NATObjects are the loaded program of NAT services, and the maps that only it reads.
type NATObjects struct {
	Translate *ebpf.Program `ebpf:"translate"`
	Services  *ebpf.Map     `ebpf:"nat_services"`
	Ports     *ebpf.Map     `ebpf:"nat_ports"`
}

// Close releases the objects. An attached program continues.
func (o *NATObjects) Close() error {
	return errors.Join(o.Translate.Close(), o.Services.Close(), o.Ports.Close())
}

// NATSpec returns the compiled program of NAT services. It must be loaded with the maps of Objects
// in place of its own maps of the same names.
func NATSpec() (*ebpf.CollectionSpec, error) {
	return ebpf.LoadCollectionSpecFromReader(bytes.NewReader(natCompiled))
}
