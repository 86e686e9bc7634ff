package main

import (
	"fmt"

	"github.com/cirque-lb/lb/internal/testing/lan"
)

// fault is a way to break a node, and to repair it.
type fault struct {
	name          string
	cause, repair action
}

// action changes the node with this index.
type action func(s *site, node int) error

const (
	addRoutes    = "ip route replace default via " + lan.Gateway + "; ip route replace default via fd88::254"
	addAddresses = "ip address add 10.88.0.NUMBER/24 dev eth0; ip address add fd88::NUMBER/64 dev eth0 nodad; "
)

// In a full partition, each side must assume that the other is dead. Both keep announcing the VIP, and both can serve it.
const fullPartition = "partition of all frames"

var faults = []fault{
	{"lost address", onNode("ip address flush dev eth0 scope global"), onNode(addAddresses + addRoutes)},
	{"lost route", onNode("ip route del default; ip -6 route del default"), onNode(addRoutes)},
	firewall("firewall drops all", "iif != lo drop"),
	firewall("firewall drops the listener", "tcp dport 80 drop"),
	switchDrops("partition of IP", "iifname NODE ip daddr { 10.88.0.1-10.88.0.3, 224.0.0.18 } drop; "+
		"oifname NODE ip saddr 10.88.0.1-10.88.0.3 drop; iifname NODE ip6 daddr ff02::12 drop; oifname NODE ip6 daddr ff02::12 drop"),
	switchDrops(fullPartition, `iifname NODE oifname "edge-*" drop; iifname "edge-*" oifname NODE drop`),
	switchDrops("cannot receive", "oifname NODE drop"),
	switchDrops("cannot send", "iifname NODE drop"),
	{"loss of power",
		func(s *site, node int) error { return s.PowerOff(s.Names[node]) },
		func(s *site, node int) error { return s.PowerOn(s.Names[node]) }},
}

func firewall(name, rules string) fault {
	return fault{name, onNode(nft("inet", "input", rules)), onNode("nft delete table inet fault")}
}

func switchDrops(name, rules string) fault {
	return fault{name, onSwitch(nft("bridge", "forward", rules)), onSwitch("nft delete table bridge fault")}
}

func nft(family, hook, rules string) string {
	return fmt.Sprintf("nft 'table %s fault { chain c { type filter hook %s priority 0; %s; }; }'", family, hook, rules)
}

func onNode(line string) action {
	return func(s *site, node int) error { return s.shell(s.Host(s.Names[node]), node, line) }
}

func onSwitch(line string) action {
	return func(s *site, node int) error { return s.shell(s.Bridge, node, line) }
}
