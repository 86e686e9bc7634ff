package netdev

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// A card selects the receive queue of a packet, and so its CPU, by a hash of the headers (RSS).

// Constants of <linux/ethtool.h>.
const (
	hashPorts  = 1<<6 | 1<<7 // RXH_L4_B_0_1, RXH_L4_B_2_3
	rxnfcSize  = 192         // size of struct ethtool_rxnfc
	rxnfcValue = 8           // offset of that struct's "data" field
)

// udpFlows maps the names of the UDP flow types in ethtool(8) to their numbers.
var udpFlows = map[string]uint32{"udp4": unix.UDP_V4_FLOW, "udp6": unix.UDP_V6_FLOW}

// ReceiveQueues returns the number of receive queues that a card uses, or 0 if its driver does not report it.
func ReceiveQueues(iface string) int {
	queues, _ := readRXNFC(iface, unix.ETHTOOL_GRXRINGS, 0)
	return int(queues)
}

// HashesPorts reports whether a card's RSS hash includes the ports. flow is "udp4" or "udp6".
func HashesPorts(iface, flow string) (bool, error) {
	fields, err := readRXNFC(iface, unix.ETHTOOL_GRXFH, udpFlows[flow])
	return fields&hashPorts == hashPorts, err
}

// SetHashesPorts adds the ports to the hash of a flow type, or removes them.
func SetHashesPorts(iface, flow string, on bool) error {
	before, err := readRXNFC(iface, unix.ETHTOOL_GRXFH, udpFlows[flow])
	fields := before &^ hashPorts
	if on {
		fields |= hashPorts
	}
	if err == nil && fields != before {
		_, err = ethtool(iface, rxnfcSize, unix.ETHTOOL_SRXFH, udpFlows[flow], fields)
	}
	return err
}

func readRXNFC(iface string, command, flow uint32) (uint32, error) {
	reply, err := ethtool(iface, rxnfcSize, command, flow)
	if err != nil {
		return 0, err
	}
	return binary.NativeEndian.Uint32(reply[rxnfcValue:]), nil
}
