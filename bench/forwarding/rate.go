package main

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bench/internal/driver"
	"github.com/cirque-lb/lb/internal/testing/lan"
)

const (
	delayedAfter = 950 * time.Millisecond  // the client has waited for its retransmission timeout
	failedAfter  = 3500 * time.Millisecond // it has waited for that timeout twice or more
)

// outcomes counts what became of the real connections.
type outcomes struct {
	opened          int
	delayed, failed atomic.Int64
	repeatedSYNs    int
}

func (o *outcomes) String() string {
	return fmt.Sprintf("%d; %d; %d", o.failed.Load(), o.delayed.Load(), o.repeatedSYNs)
}

// measureRates prints the second table. Each cell gets a new path, so that it inherits no flow and no TIME_WAIT.
func measureRates(network *lan.LAN) (*driver.Table, error) {
	var table *driver.Table
	for _, row := range []struct {
		name              string
		real, unfinishing int // per second
	}{
		{"1 500 a second", 1500, 0},
		{"5 000 a second", 5000, 0},
		{"500 a second, beside 5 000 unfinished handshakes", 500, 5000},
	} {
		if !only(row.name) {
			continue
		}
		if table == nil {
			table = driver.NewTable("short connections: failed; delayed; repeated SYNs", "connections", nat.name, nftables.name)
		}
		var own, other outcomes
		for o, s := range map[*outcomes]subject{&own: nat, &other: nftables} {
			p, err := newPath(network, s, veths)
			if err != nil {
				return nil, err
			}
			err = p.client.Do(func() error { return p.connectSteadily(row.real, row.unfinishing, o) })
			lan.KillProcesses(p.node)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", s.name, err)
			}
		}
		held := own.failed.Load() <= other.failed.Load() && own.delayed.Load() <= other.delayed.Load()
		if row.unfinishing > 0 {
			held = own.failed.Load() == 0
		}
		table.Row(held, row.name, fmt.Sprint(own.opened), own.String(), other.String())
	}
	if table == nil {
		table = new(driver.Table)
	}
	return table, nil
}

// connectSteadily opens connections at a rate that does not depend on their fate, and sends SYNs that nobody follows up.
func (p *path) connectSteadily(real, unfinishing int, o *outcomes) error {
	raw, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return err
	}
	defer unix.Close(raw)
	var waiting sync.WaitGroup
	defer waiting.Wait()
	// After a pause of this process, it catches up in small steps, because a veth queues only 256 packets.
	const burst = 32
	began, forged := time.Now(), 0
	for ; o.opened < int(steady.Seconds())*real; time.Sleep(time.Millisecond) {
		due := min(time.Since(began), *steady).Seconds()
		for n := 0; n < burst && o.opened < int(due*float64(real)); n++ {
			fd, err := p.open(unix.SOCK_STREAM, vip, closingPort)
			if err != nil {
				return err
			}
			o.opened++
			waiting.Go(func() { o.await(fd) })
		}
		for n := 0; n < burst && forged < int(due*float64(unfinishing)); n++ {
			if err := unix.Sendto(raw, unfinishedSYN(), 0, &unix.SockaddrInet4{Addr: netip.MustParseAddr(vip).As4()}); err != nil {
				return err
			}
			forged++
		}
	}
	if took := time.Since(began); took > *steady*21/20 {
		return fmt.Errorf("this machine is too busy for that rate: the connections of %v took %v", *steady, took)
	}
	waiting.Wait()
	o.repeatedSYNs, err = repeatedSYNs()
	return err
}

// await waits until the backend has closed a connection.
func (o *outcomes) await(fd int) {
	began, c := time.Now(), os.NewFile(uintptr(fd), "a connection to the VIP")
	defer c.Close()
	c.SetDeadline(began.Add(failedAfter))
	if _, err := c.Read(make([]byte, 1)); err != io.EOF {
		o.failed.Add(1)
	} else if time.Since(began) > delayedAfter {
		o.delayed.Add(1)
	}
}

// unfinishedSYN returns a SYN from an address in 198.18.0.0/16. The reply goes to the client's host, which drops it.
func unfinishedSYN() []byte {
	ip := &layers.IPv4{
		Version: 4, TTL: 64, Protocol: layers.IPProtocolTCP,
		SrcIP: net.IP{198, 18, byte(rand.N(256)), byte(rand.N(256))}, DstIP: net.ParseIP(vip),
	}
	tcp := &layers.TCP{SrcPort: 1024 + rand.N[layers.TCPPort](60000), DstPort: closingPort, Seq: rand.Uint32(), SYN: true, Window: 64240}
	tcp.SetNetworkLayerForChecksum(ip)
	b := gopacket.NewSerializeBuffer()
	gopacket.SerializeLayers(b, gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true}, ip, tcp)
	return b.Bytes()
}

// repeatedSYNs returns how many SYNs the namespace of this thread has retransmitted.
func repeatedSYNs() (int, error) {
	text, err := os.ReadFile("/proc/thread-self/net/netstat")
	if err != nil {
		return 0, err
	}
	lines := strings.Split(string(text), "\n") // the names of TcpExt, and their values
	if i := slices.Index(strings.Fields(lines[0]), "TCPSynRetrans"); i >= 0 {
		return strconv.Atoi(strings.Fields(lines[1])[i])
	}
	return 0, errors.New("the kernel does not count TCPSynRetrans")
}
