package l4

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var resolver4 = steering.VIP{Addr: log4.Addr, Port: 53, Protocol: terms.UDP}

// dnsQuery returns a query for the name servers of the root.
func dnsQuery(id uint16) []byte {
	return append(binary.BigEndian.AppendUint16(nil, id), 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1)
}

// ask sends a datagram from a port of the client, and returns its source port; 0: it is dropped.
func (r natRig) ask(client uint16, message []byte) uint16 {
	return portAt(20,
		r.translate(frame(eth(v4), ip4(client4, resolver4.Addr.String(), layers.IPProtocolUDP),
			udp(int(client), 53), gopacket.Payload(message))))
}

// reply sends a datagram of the backend to a source port, and returns the port of the client; 0: none gets it.
func (r natRig) reply(source uint16, message []byte) uint16 {
	return portAt(22, r.translate(replyFrame(source, message)))
}

func replyFrame(source uint16, message []byte) []byte {
	return frame(eth(v4), ip4(b1, src4.String(), layers.IPProtocolUDP), udp(8080, int(source)), gopacket.Payload(message))
}

func portAt(offset int, packet []byte) uint16 {
	if packet == nil {
		return 0
	}
	return binary.BigEndian.Uint16(packet[offset:])
}

// advance lets time pass for the entries of the table.
func (r natRig) advance(d time.Duration) {
	err := eachEntry(r.d.flows.table, func(key *bpf.NATTuple, e *bpf.NATEntry) {
		e.Expires -= min(e.Expires, uint64(d))
		e.Opened -= min(e.Opened, uint64(d))
		r.d.flows.table.Put(key, e)
	})
	if err != nil {
		r.t.Fatal(err)
	}
}

// The table and the ports are those of the package, and no sweep runs. Each reply takes 100 ms, and one query
// of ten gets none. Other datagrams than queries all get theirs.
func TestNATCarries20000DatagramsASecondToPort53OfOneBackend(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const rate, step = 20000, 100 * time.Millisecond
	for name, isQuery := range map[string]bool{"queries": true, "other datagrams": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newNATRig(t, resolver4)
			r.d.flows.close()
			if err := r.d.flows.open(r.kernel, &r.d.nat.NATObjects, 0); err != nil {
				t.Fatal(err)
			}
			r.usePorts("1024-10239")
			message := func(client uint16) []byte {
				if isQuery {
					return dnsQuery(client%1000 + 1)
				}
				return []byte("x")
			}
			client := uint16(0)
			for range time.Second / step {
				clients := map[uint16]uint16{}
				for range rate * step / time.Second {
					client++
					clients[client] = r.ask(client, message(client))
					if clients[client] == 0 {
						t.Fatalf("datagram %d is dropped", client)
					}
				}
				r.advance(step)
				for client, source := range clients {
					if isQuery && client%10 == 0 {
						continue
					}
					if got := r.reply(source, message(client)); got != client {
						t.Fatalf("the reply for client %d goes to %d", client, got)
					}
				}
			}
			if n := NATEntries(r.d); n > 2*9216 {
				t.Errorf("the table has %d entries", n)
			}
		})
	}
}

func TestTheIDOfAReplySelectsItsClientAtASharedPort(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, resolver4)
	sources := []uint16{r.ask(1, dnsQuery(7)), r.ask(2, dnsQuery(8)), r.ask(3, dnsQuery(7)), r.ask(4, []byte("x")), r.ask(5, dnsQuery(9))}
	if !slices.Equal(sources, []uint16{2000, 2000, 0, 0, 2000}) {
		t.Errorf("source ports %v; an equal ID and a datagram without one must find none", sources)
	}
	clients := []uint16{r.reply(2000, dnsQuery(6)), r.reply(2000, dnsQuery(0)), r.reply(2000, dnsQuery(8)), r.reply(2000, dnsQuery(8))}
	if !slices.Equal(clients, []uint16{0, 0, 2, 0}) {
		t.Errorf("replies go to %v; one with another ID and a copy must reach no client", clients)
	}
	r.d.flows.sweep()
	if r.d.flows.lastCounts().flows != 2 {
		t.Errorf("%d flows, want the two open queries", r.d.flows.lastCounts().flows)
	}

	first, later := replyFrame(2000, append(dnsQuery(7), make([]byte, 7)...)), replyFrame(2000, dnsQuery(9))
	first[14+6], later[14+6], later[14+7] = 0x20, 0, 4 // more fragments; offset
	if got, rest := portAt(22, r.translate(first)), r.translate(later); got != 1 || rest == nil {
		t.Errorf("the first fragment of a reply goes to %d, and the second becomes % x", got, rest)
	}
	query := frame(eth(v4), ip4(src4.String(), b1, layers.IPProtocolUDP), udp(2000, 8080), gopacket.Payload(dnsQuery(9)))[14:]
	refusal := r.translate(frame(eth(v4), ip4(b1, src4.String(), layers.IPProtocolICMPv4),
		&layers.ICMPv4{TypeCode: layers.CreateICMPv4TypeCode(3, 3)}, gopacket.Payload(query)))
	if got := portAt(48, refusal); got != 5 {
		t.Errorf("port unreachable goes to %d", got)
	}

	r.advance(time.Minute)
	if got := r.reply(2000, dnsQuery(9)); got != 0 {
		t.Errorf("a late reply goes to %d", got)
	}
	r.d.flows.sweep()
	if NATEntries(r.d) != 0 {
		t.Errorf("%d entries are left", NATEntries(r.d))
	}
}

func TestOnlyAFlowWithOneExchangeAtPort53GivesUpItsPort(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	x := bytes.Repeat([]byte("x"), 20)
	r := newNATRig(t, resolver4)
	for _, k := range []struct {
		packets string // one letter per packet: c from the client, b from the backend
		idle    time.Duration
		keeps   bool
	}{
		{"c", time.Minute, true}, {"ccb", time.Minute, true}, {"cbc", time.Minute, true}, {"cbb", time.Minute, true},
		{"cb", time.Second / 4, false},
	} {
		for _, from := range k.packets {
			if from == 'c' {
				r.ask(1, x)
			} else {
				r.reply(2000, x)
			}
		}
		r.advance(k.idle)
		if taken := r.ask(2, x) != 0; taken == k.keeps {
			t.Errorf("%+v: another client got the port: %t", k, taken)
		}
		r.advance(2 * time.Hour)
		r.d.flows.sweep()
	}
	other := newNATRig(t, log4)
	other.translate(to(log4, 1, ""))
	other.reply(2000, x)
	other.advance(time.Minute)
	if other.translate(to(log4, 2, "")) != nil {
		t.Error("a flow to another port than 53 has lost its port")
	}
}
