package quictest

import (
	"bytes"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

// Datagram is a UDP payload that passes a Relay.
type Datagram struct {
	Up   bool // from the client
	Data []byte
	ECN  byte // the two bits of the IP header

	Drop  bool
	Delay time.Duration // later datagrams of its direction wait for it
	Late  time.Duration // a further delay, during which they overtake it
	// Rebind gives all clients new ports of this loopback address. Datagrams to the old ones are lost.
	Rebind net.IP
}

// Rule observes or changes a datagram. A Relay never calls rules concurrently.
type Rule func(*Datagram)

// Relay is a NAT on IPv4 loopback between clients and a server.
type Relay struct {
	front  *net.UDPConn
	server netip.AddrPort
	queues map[bool]chan delivery // by Datagram.Up

	mu     sync.Mutex
	rules  []Rule
	source net.IP
	backs  map[netip.AddrPort]*net.UDPConn // by client; nil after Close
}

type delivery struct {
	at   time.Time
	send func()
}

const (
	relayQueue  = 4096    // datagrams per direction; more are dropped
	relayBuffer = 4 << 20 // bytes of a socket
)

// NewRelay starts a relay to a server, which applies the rules to each datagram.
func NewRelay(server string, rules ...Rule) (r *Relay, err error) {
	r = &Relay{rules: rules, source: net.IPv4(127, 0, 0, 1), backs: map[netip.AddrPort]*net.UDPConn{}}
	r.server, err = netip.ParseAddrPort(server)
	if err != nil {
		return nil, err
	}
	r.front, err = listenECN(r.source)
	if err != nil {
		return nil, err
	}
	r.queues = map[bool]chan delivery{true: make(chan delivery, relayQueue), false: make(chan delivery, relayQueue)}
	for _, queue := range r.queues {
		go func() {
			for d := range queue {
				time.Sleep(time.Until(d.at))
				d.send()
			}
		}()
	}
	go r.runRead(r.front, netip.AddrPort{})
	return r, nil
}

func listenECN(ip net.IP) (*net.UDPConn, error) {
	c, err := net.ListenUDP("udp4", &net.UDPAddr{IP: ip})
	if err != nil {
		return nil, err
	}
	c.SetReadBuffer(relayBuffer)
	raw, _ := c.SyscallConn() // the socket is open
	raw.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_IP, syscall.IP_RECVTOS, 1) })
	return c, err
}

// runRead reads the front socket, or the back socket of a client.
func (r *Relay) runRead(c *net.UDPConn, client netip.AddrPort) {
	for buffer := make([]byte, 64<<10); ; {
		tos := make([]byte, syscall.CmsgSpace(1))
		n, _, _, from, err := c.ReadMsgUDPAddrPort(buffer, tos)
		if err != nil {
			return
		}
		if c == r.front {
			client = from
		}
		r.pass(&Datagram{Up: c == r.front, Data: bytes.Clone(buffer[:n]), ECN: tos[syscall.CmsgLen(0)] & 3}, tos, client)
	}
}

func (r *Relay) pass(d *Datagram, tos []byte, client netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.backs == nil || len(d.Data) == 0 {
		return
	}
	for _, rule := range r.rules {
		rule(d)
	}
	if d.Rebind != nil {
		r.source = d.Rebind
		r.closeBacks()
	}
	socket, to := r.front, client
	if d.Up {
		socket, to = r.back(client), r.server
	}
	send := func() { socket.WriteMsgUDPAddrPort(d.Data, tos, to) }
	switch {
	case d.Drop || socket == nil || len(r.queues[d.Up]) == relayQueue:
	case d.Late > 0:
		time.AfterFunc(d.Delay+d.Late, send)
	default:
		r.queues[d.Up] <- delivery{time.Now().Add(d.Delay), send}
	}
}

// back returns the socket that represents a client, or nil if none can be opened.
func (r *Relay) back(client netip.AddrPort) *net.UDPConn {
	if r.backs[client] == nil {
		c, err := listenECN(r.source)
		if err != nil {
			return nil
		}
		r.backs[client] = c
		go r.runRead(c, client)
	}
	return r.backs[client]
}

// Addr returns the address to which clients send.
func (r *Relay) Addr() string { return r.front.LocalAddr().String() }

func (r *Relay) closeBacks() {
	for _, c := range r.backs {
		c.Close()
	}
	clear(r.backs)
}

// Close ends the relay. It calls no rule afterwards.
func (r *Relay) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.front.Close()
	r.closeBacks()
	r.backs = nil
	for _, queue := range r.queues {
		close(queue)
	}
}

// Sometimes applies a rule to a random share of the datagrams, but to at most three in a row per
// direction.
func Sometimes(share float64, rule Rule) Rule {
	inARow := map[bool]int{}
	return func(d *Datagram) {
		if rand.Float64() >= share || inARow[d.Up] == 3 {
			inARow[d.Up] = 0
			return
		}
		inARow[d.Up]++
		rule(d)
	}
}

// Drop loses a datagram.
func Drop(d *Datagram) { d.Drop = true }

// Reorder lets later datagrams overtake one.
func Reorder(d *Datagram) { d.Late = 5 * time.Millisecond }

// Corrupt changes one of the first 50 bytes, where the headers are.
func Corrupt(d *Datagram) { d.Data[rand.N(min(50, len(d.Data)))] ^= byte(1 + rand.N(255)) }
