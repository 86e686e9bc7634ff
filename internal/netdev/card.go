package netdev

import (
	"encoding/binary"
	"fmt"

	"golang.org/x/sys/unix"
)

// A Card holds the settings of a network card that can make its driver reject native XDP. They are needed to explain a
// rejection, because drivers return only an error number, and some log nothing.
type Card struct {
	Name, Driver          string
	MTU                   int
	LRO, HardwareGRO      bool // whether these offloads are on
	FixedGRO              bool // HardwareGRO cannot be turned off
	Channels, MaxChannels int  // numbers of combined channels
}

// An Obstacle is a setting that prevents native XDP.
type Obstacle struct{ Cause, Fix string }

// limits are a driver's requirements for native XDP.
type limits struct {
	mtu          int  // largest MTU with 4 KiB pages; 0 if the driver accepts multi-buffer frames
	noMerging    bool // LRO and hardware GRO must be off
	halfChannels bool // use at most half of the channels, as XDP needs an extra transmit queue per channel
}

// drivers lists each driver's limits as of Linux 6.12. See docs/reference/platforms.md.
var drivers = map[string]limits{
	"bnxt_en":    {},
	"ena":        {mtu: 3498, halfChannels: true},
	"i40e":       {},
	"ice":        {},
	"igb":        {mtu: 3046},
	"ixgbe":      {mtu: 3050, noMerging: true},
	"mlx5_core":  {noMerging: true},
	"virtio_net": {},
	"vmxnet3":    {mtu: 3494},
}

// FixedGROFix tells the operator how to turn off hardware GRO when the driver cannot do it.
const FixedGROFix = "turn it off in the hypervisor (qemu: ctrl_guest_offloads=on), or use another model of card"

// ReadCard returns the settings of an interface. Those that the driver does not report are zero.
func ReadCard(name string, mtu int) Card {
	c := Card{Name: name, MTU: mtu}
	const driverInfoSize, channelsSize = 196, 36 // sizes of struct ethtool_drvinfo and struct ethtool_channels
	if info, err := ethtool(name, driverInfoSize, unix.ETHTOOL_GDRVINFO); err == nil {
		c.Driver = unix.ByteSliceToString(info[4:][:nameSize])
	}
	if channels, err := ethtool(name, channelsSize, unix.ETHTOOL_GCHANNELS); err == nil {
		c.MaxChannels, c.Channels = int(binary.NativeEndian.Uint32(channels[16:])), int(binary.NativeEndian.Uint32(channels[32:]))
	}
	c.LRO, _ = Feature(name, "rx-lro")
	on, changeable, _ := readFeature(name, "rx-gro-hw")
	c.HardwareGRO, c.FixedGRO = on, on && !changeable
	return c
}

// HasNativeXDP reports whether the driver is known to have native XDP.
func (c Card) HasNativeXDP() bool {
	_, known := drivers[c.Driver]
	return known
}

// Obstacles returns the settings for which the driver rejects native XDP.
func (c Card) Obstacles() (all []Obstacle) {
	l := drivers[c.Driver]
	if l.mtu > 0 && c.MTU > l.mtu {
		all = append(all, Obstacle{
			fmt.Sprintf("the MTU of %s is %d, and %s permits %d with native XDP", c.Name, c.MTU, c.Driver, l.mtu),
			fmt.Sprintf("ip link set %s mtu %d", c.Name, l.mtu),
		})
	}
	if l.noMerging && c.LRO {
		all = append(all, Obstacle{"LRO is on at " + c.Name, "ethtool -K " + c.Name + " lro off"})
	}
	if c.FixedGRO {
		all = append(all, Obstacle{"hardware GRO is fixed on at " + c.Name, FixedGROFix})
	} else if l.noMerging && c.HardwareGRO {
		all = append(all, Obstacle{"hardware GRO is on at " + c.Name, "ethtool -K " + c.Name + " rx-gro-hw off"})
	}
	if half := c.MaxChannels / 2; l.halfChannels && half > 0 && c.Channels > half {
		all = append(all, Obstacle{
			fmt.Sprintf("%s uses %d channels, and %s permits %d with native XDP", c.Name, c.Channels, c.Driver, half),
			fmt.Sprintf("ethtool -L %s combined %d", c.Name, half),
		})
	}
	return all
}
