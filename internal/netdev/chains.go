package netdev

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// A Chain is a chain of nftables that hooks into the ingress or egress of interfaces.
type Chain struct {
	Table, Name       string
	devices, prefixes []string
}

// Hooks reports whether the chain sees the packets of an interface.
func (c Chain) Hooks(iface string) bool {
	return slices.Contains(c.devices, iface) || slices.ContainsFunc(c.prefixes, func(p string) bool { return strings.HasPrefix(iface, p) })
}

// lacksNftables is set once the kernel has failed to load nf_tables. It would run modprobe for each further request.
var lacksNftables atomic.Bool

// DeviceChains lists the Chains in the calling thread's network namespace. A kernel without nftables has none.
func DeviceChains() (chains []Chain, err error) {
	const hookDevices, deviceName, devicePrefix = 4, 1, 2 // <linux/netfilter/nf_tables.h>
	if _, err := os.Stat("/sys/module/nf_tables"); err != nil && lacksNftables.Load() {
		return nil, nil
	}
	replies, err := Complete(func() ([][]byte, error) {
		request := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETCHAIN, unix.NLM_F_DUMP)
		request.AddData(&nl.Nfgenmsg{NfgenFamily: unix.NFPROTO_UNSPEC, Version: unix.NFNETLINK_V0})
		return request.Execute(unix.NETLINK_NETFILTER, 0)
	})
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPROTONOSUPPORT) {
		lacksNftables.Store(true)
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list the chains of nftables: %w", err)
	}
	for _, reply := range replies {
		reply = reply[nl.SizeofNfgenmsg:]
		c := Chain{Table: strings.Join(texts(reply, unix.NFTA_CHAIN_TABLE), ""), Name: strings.Join(texts(reply, unix.NFTA_CHAIN_NAME), "")}
		for _, hook := range attributes(reply, unix.NFTA_CHAIN_HOOK) {
			c.devices = texts(hook, unix.NFTA_HOOK_DEV)
			for _, list := range attributes(hook, hookDevices) {
				c.devices, c.prefixes = append(c.devices, texts(list, deviceName)...), texts(list, devicePrefix)
			}
		}
		if len(c.devices)+len(c.prefixes) > 0 {
			chains = append(chains, c)
		}
	}
	return chains, nil
}

func texts(message []byte, kind uint16) (all []string) {
	for _, value := range attributes(message, kind) {
		all = append(all, unix.ByteSliceToString(value))
	}
	return all
}
