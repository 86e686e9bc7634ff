package main

import (
	"encoding/binary"
	"fmt"
	"net"
	"time"

	"github.com/cirque-lb/lb/internal/testing/quictest"
)

type testCase struct {
	name string
	visit
	connections int    // one after the other; 0: one
	quic        string // settings of the listener
	chain       int    // certificates; 0: one
	delay       time.Duration
	network     func(*trial) quictest.Rule
	check       func(*trial) bool
}

// visit describes a connection.
type visit struct {
	files, size int

	version                 uint32 // the QUIC version of the first packet; 0 means version 1
	chacha, updatesKey, ecn bool
	migrates, smallWindows  bool
	keepsSession, resumes   bool
}

func (v visit) names() (all []string) {
	for i := range v.files {
		all = append(all, fmt.Sprintf("%d-%d", v.size, i))
	}
	return all
}

const (
	kb, mb          = 1 << 10, 1 << 20
	version2        = 0x6b3343cf
	reservedVersion = 0x1a2a3a4a
)

var short, long = visit{files: 1, size: kb}, visit{files: 1, size: 2 * mb}

var cases = []testCase{
	{name: "handshake", visit: short, check: func(t *trial) bool { return t.wire.retries == 0 }},
	{name: "transfer", visit: visit{files: 3, size: 3 * mb, smallWindows: true}},
	{name: "multiplexing", visit: visit{files: 2000, size: 32}},
	{name: "chacha20", visit: visit{files: 1, size: 3 * mb, chacha: true}},
	{name: "keyupdate", visit: visit{files: 1, size: 3 * mb, updatesKey: true}},
	{name: "retry", visit: short, quic: "retry: always", check: func(t *trial) bool { return t.wire.retries > 0 }},
	{name: "resumption", visit: visit{files: 1, size: kb, keepsSession: true}, connections: 4, chain: 35, // a 12 KB chain
		check: func(t *trial) bool { return t.wire.down < 4*12*kb && t.early.Load() == 0 }},
	{name: "zerortt", visit: visit{files: 40, size: 32, keepsSession: true}, connections: 2, quic: "early_data: true",
		delay: 200 * time.Millisecond, check: func(t *trial) bool { return t.early.Load() >= 20 }},
	{
		name: "versionnegotiation", visit: visit{files: 1, size: kb, version: reservedVersion},
		check: func(t *trial) bool { return t.wire.negotiations > 0 },
	},
	{name: "v2", visit: visit{files: 1, size: kb, version: version2}, check: func(t *trial) bool { return t.wire.ofVersion2 > 0 }},
	{name: "ecn", visit: visit{files: 1, size: mb, ecn: true}, check: func(t *trial) bool { return t.wire.marked > 100 }},
	{name: "longrtt", visit: short, delay: 750 * time.Millisecond},
	{name: "amplificationlimit", visit: short, chain: 35, network: muteClient, check: withinThreeTimes},
	{name: "blackhole", visit: long, network: blackhole, check: disturbed},
	{name: "handshakeloss", visit: short, connections: 20, network: sometimes(0.3, quictest.Drop), check: disturbed},
	{name: "transferloss", visit: long, network: sometimes(0.02, quictest.Drop), check: disturbed},
	{name: "handshakecorruption", visit: short, connections: 20, network: sometimes(0.3, quictest.Corrupt), check: disturbed},
	{name: "transfercorruption", visit: long, network: sometimes(0.02, quictest.Corrupt), check: disturbed},
	{name: "reordering", visit: long, network: sometimes(0.05, quictest.Reorder), check: disturbed},
	{name: "rebind-port", visit: long, network: rebind(0), check: disturbed},
	{name: "rebind-addr", visit: long, network: rebind(1), check: disturbed},
	{name: "connectionmigration", visit: visit{files: 1, size: 2 * mb, migrates: true}},
}

// rules returns the network of the case. Its delay is at least 15 ms in each direction.
func (c testCase) rules(t *trial) []quictest.Rule {
	rules := []quictest.Rule{t.wire.observe, func(d *quictest.Datagram) { d.Delay = max(15*time.Millisecond, c.delay) }}
	if c.network != nil {
		rules = append(rules, c.network(t))
	}
	return rules
}

// wire counts the datagrams of lbd, and the events of the network.
type wire struct {
	down                                      int // bytes
	retries, negotiations, ofVersion2, marked int
	disturbances                              int
	unprovenUp, unprovenDown                  int // bytes
}

func (w *wire) observe(d *quictest.Datagram) {
	if d.Up {
		return
	}
	w.down += len(d.Data)
	if d.ECN != 0 {
		w.marked++
	}
	switch version := binary.BigEndian.Uint32(d.Data[1:]); {
	case d.Data[0]&0x80 == 0:
	case version == 0:
		w.negotiations++
	case version == version2:
		w.ofVersion2++
	case d.Data[0]&0x30 == 0x30:
		w.retries++
	}
}

func disturbed(t *trial) bool { return t.wire.disturbances > 0 }

func sometimes(share float64, rule quictest.Rule) func(*trial) quictest.Rule {
	return func(t *trial) quictest.Rule {
		return quictest.Sometimes(share, func(d *quictest.Datagram) { t.wire.disturbances++; rule(d) })
	}
}

// blackhole drops everything for two seconds during a download.
func blackhole(t *trial) quictest.Rule {
	var began time.Time
	return func(d *quictest.Datagram) {
		if began.IsZero() && t.wire.down > mb/2 {
			began = time.Now()
			t.wire.disturbances++
		}
		d.Drop = time.Since(began) < 2*time.Second
	}
}

// muteClient drops the datagrams of the client for a second after the first one of lbd.
func muteClient(t *trial) quictest.Rule {
	var began time.Time
	return func(d *quictest.Datagram) {
		if began.IsZero() && !d.Up {
			began = time.Now()
		}
		if began.IsZero() {
			t.wire.unprovenUp += len(d.Data)
		} else if time.Since(began) < time.Second {
			d.Drop, t.wire.unprovenDown = d.Up, t.wire.down
		}
	}
}

// withinThreeTimes permits one more packet: quic-go completes the one that reaches the limit.
func withinThreeTimes(t *trial) bool {
	return t.wire.unprovenDown > 0 && t.wire.unprovenDown <= 3*t.wire.unprovenUp+1280
}

// rebind changes the client's port twice during a download, and adds step to its address.
func rebind(step int) func(*trial) quictest.Rule {
	return func(t *trial) quictest.Rule {
		return func(d *quictest.Datagram) {
			if w := &t.wire; d.Up && w.disturbances < 2 && w.down > 100*kb+w.disturbances*mb {
				w.disturbances++
				d.Rebind = net.IPv4(127, 0, 0, byte(1+step*w.disturbances))
			}
		}
	}
}
