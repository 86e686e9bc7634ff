package l4

import (
	"testing"
	"time"

	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

// elapse makes all entries older, because the program reads the kernel's clock itself.
func (r natRig) elapse(d time.Duration) {
	eachEntry(r.d.flows.table, func(key *bpf.NATTuple, e *bpf.NATEntry) {
		e.Expires -= min(e.Expires, uint64(d))
		e.Opened -= min(e.Opened, uint64(d))
		if e.SYNACK != 0 {
			e.SYNACK = max(1, e.SYNACK-min(e.SYNACK, uint32(d/time.Second)))
		}
		r.d.flows.table.Put(key, e)
	})
}

func TestAUDPSessionOutlastsASingleExchangeThroughNAT(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		sentence, key string
		script        string // c: the client sends; b: the backend sends; a space: 3 s pass
		silence       time.Duration
		lasts, yields bool // after the silence: the flow exists; another flow can take the only port
	}{
		{"a request", "", "c", 31 * time.Second, false, true},
		{"an exchange", "", "cb", 25 * time.Second, true, false},
		{"an exchange", "", "cb", 31 * time.Second, false, true},
		{"a slow reply", "", "c b", 31 * time.Second, false, true},
		{"a reply in two datagrams", "", "cbb", 31 * time.Second, false, true},
		{"two quick exchanges", "", "cbcb", 25 * time.Second, true, false},
		{"two quick exchanges", "", "cbcb", 110 * time.Second, true, true},
		{"a sender that gets no replies", "", "c c", 110 * time.Second, true, true},
		{"a session", "", "cbcb c", 110 * time.Second, true, false},
		{"a subscription", "", "cb b", 110 * time.Second, true, false},
		{"a session", "", "cb cb", 121 * time.Second, false, true},
		{"an exchange", "idle_timeout: 2m", "cb", 110 * time.Second, true, false},
		{"a session", "idle_timeout: 10s", "cb cb", 11 * time.Second, false, true},
	} {
		t.Run(c.sentence, func(t *testing.T) {
			own := golden.Must(config.Parse([]byte(`{fastpath: {interfaces: [eth0]}, pools: {p: {backends: ["10.1.0.1:514"]}},
				services: {s: {bind: "192.0.2.20:514", protocol: udp, forward: nat, pool: p, `+c.key+`}}}`), config.Options{})).Services[0]
			s := service(log4, "nat", b1)
			s.IdleTimeout, s.ExchangeTimeout = own.Idle(), own.ExchangeTimeout()
			r := newNATRigOf(t, s)
			for _, step := range c.script {
				switch step {
				case 'c':
					r.translate(to(log4, 1, ""))
				case 'b':
					r.translate(frame(eth(v4), ip4(b1, src4.String(), layers.IPProtocolUDP), udp(514, 2000), data(30)))
				default:
					r.elapse(3 * time.Second)
				}
			}
			r.elapse(c.silence)
			e, lasts := r.d.flows.find(flowTo(log4, 1))
			if lasts && e.YieldsPort(keyOfTuple(flowTo(log4, 1)), monotonic()) != c.yields {
				t.Errorf("after %s, YieldsPort is %t", c.silence, !c.yields)
			}
			if yields := r.translate(to(log4, 2, "")) != nil; lasts != c.lasts || yields != c.yields {
				t.Errorf("after %s, the flow lasts: %t, and yields its port: %t", c.silence, lasts, yields)
			}
		})
	}
}
