// Package fabric makes cluster tests fast that would wait minutes for the timeouts of production. It is a network in memory for
// memberlist, with partitions, delay, loss and nodes that pause. Use it in a synctest bubble, whose clock needs no waiting.
package fabric

import (
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

// Sizes of the headers of IPv4 with UDP and with TCP, and of the packets that open and close a connection, in bytes.
const datagramOverhead, segmentOverhead, connectionOverhead, segmentSize = 28, 52, 200, 1448

// Fabric connects ports. The zero value has a delay of 1 µs and no loss; set them before the first Plug.
type Fabric struct {
	Delay time.Duration // a packet takes between Delay and twice Delay in one direction
	Loss  float64       // share of the datagrams

	mu    sync.Mutex // guards the fields below
	ports map[string]*Port
	sides map[string]int
}

// Port is the transport of one node. A full queue drops messages.
type Port struct {
	Sent atomic.Int64 // bytes, with the headers of IP, UDP and TCP

	fabric  *Fabric
	at      netip.AddrPort
	packets chan *memberlist.Packet
	streams chan net.Conn
	resumes atomic.Int64 // end of the last pause, in Unix nanoseconds
}

// Plug returns a new port with an address.
func (f *Fabric) Plug(at netip.AddrPort) *Port {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ports == nil {
		f.ports = map[string]*Port{}
	}
	p := &Port{fabric: f, at: at, packets: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn, 64)}
	f.ports[at.String()] = p
	return p
}

// Divide puts addresses on sides; the default is side 0. No message crosses between sides.
func (f *Fabric) Divide(sides map[string]int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sides = sides
}

// reach returns the port at an address, or nil if the link is cut.
func (f *Fabric) reach(from netip.AddrPort, to string) *Port {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.sides[from.String()] != f.sides[to] {
		return nil
	}
	return f.ports[to]
}

// Pause holds back all messages from and to the node for some time, as if its process got no processor. This is the
// model of a slow node in Dadgar et al., "Lifeguard", 2018, section V.
func (p *Port) Pause(d time.Duration) { p.resumes.Store(time.Now().Add(d).UnixNano()) }

// delayTo returns how long a message takes that is sent now.
func (p *Port) delayTo(other *Port) time.Duration {
	paused := time.Until(time.Unix(0, max(p.resumes.Load(), other.resumes.Load())))
	return max(paused, time.Microsecond) + p.fabric.Delay + rand.N(p.fabric.Delay+1)
}

// FinalAdvertiseAddr returns the address of the port.
func (p *Port) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return p.at.Addr().AsSlice(), int(p.at.Port()), nil
}

// PacketCh returns the received datagrams.
func (p *Port) PacketCh() <-chan *memberlist.Packet { return p.packets }

// StreamCh returns the accepted connections.
func (p *Port) StreamCh() <-chan net.Conn { return p.streams }

// Shutdown has nothing to release.
func (p *Port) Shutdown() error { return nil }

// WriteTo sends a datagram.
func (p *Port) WriteTo(b []byte, to string) (time.Time, error) {
	return p.WriteToAddress(b, memberlist.Address{Addr: to})
}

// WriteToAddress sends a datagram.
func (p *Port) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	p.Sent.Add(int64(len(b) + datagramOverhead))
	if there := p.fabric.reach(p.at, to.Addr); there != nil && rand.Float64() >= p.fabric.Loss {
		packet := &memberlist.Packet{Buf: slices.Clone(b), From: net.UDPAddrFromAddrPort(p.at)}
		time.AfterFunc(p.delayTo(there), func() {
			packet.Timestamp = time.Now()
			select {
			case there.packets <- packet:
			default:
			}
		})
	}
	return time.Now(), nil
}

// DialTimeout opens a connection.
func (p *Port) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	return p.DialAddressTimeout(memberlist.Address{Addr: to}, timeout)
}

// DialAddressTimeout opens a connection. It waits for the timeout if the link is cut, because no host rejects the connection.
func (p *Port) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	deadline := time.Now().Add(timeout)
	p.Sent.Add(connectionOverhead)
	if there := p.fabric.reach(p.at, to.Addr); there != nil {
		if delay := p.delayTo(there) + 2*p.fabric.Delay; delay < timeout {
			time.Sleep(delay)
			here, other := net.Pipe()
			select {
			case there.streams <- counted{other, there}:
				// memberlist writes before it sets a deadline. A pipe has no buffer, so it would
				// block without end if the other node has stopped.
				return counted{here, p}, here.SetDeadline(time.Now().Add(timeout))
			default:
			}
		}
	}
	time.Sleep(time.Until(deadline))
	return nil, errors.New("no answer")
}

// counted adds the bytes of a connection to those of its port.
type counted struct {
	net.Conn
	port *Port
}

func (c counted) Write(b []byte) (int, error) {
	c.port.Sent.Add(int64(len(b) + (len(b)/segmentSize+1)*segmentOverhead))
	return c.Conn.Write(b)
}
