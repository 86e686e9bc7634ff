package engine

import (
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/internal/clientaddr"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
)

// countGroups counts a sample of the requests for `lbctl top clients --group`.
func (t *Thread) countGroups(x *Exchange, o *telemetry.Record) {
	atBackend, now := x.timeAtBackend(o), t.Loop.Time()
	if times := t.TopGroups.Sample(atBackend, now); times > 0 {
		t.TopGroups.Count(new(x.groupNames()), o, atBackend, times, now)
	}
}

// timeAtBackend returns how long the last attempt has waited for the response. That excludes the queue and an upload, and
// includes a wait that the client has given up.
func (x *Exchange) timeAtBackend(o *telemetry.Record) time.Duration {
	waited := o.FirstByte
	if x.requestSentAt > x.respondedAt {
		waited = x.Thread.Loop.Now() - x.requestSentAt
	}
	return min(waited, o.Latency)
}

// groupNames returns the request's groups. They show no more than the access log would, and are valid until the next call.
func (x *Exchange) groupNames() telemetry.GroupNames {
	r, v := x.Session.Request, x.View
	var memory []byte
	agent := r.Header.Get("user-agent")
	agent = v.Redact.Text(&memory, agent[:min(len(agent), 1<<10)])
	bits4, bits6 := 24, 48
	if mask := v.Config.Log.Mask(); mask != nil {
		agent, bits4, bits6 = mask.TextAbout(x.client, agent), min(bits4, mask.Bits4), min(bits6, mask.Bits6)
	}
	text := telemetry.AppendPathGroup(append(x.Thread.groupText[:0], x.Authority.Name...), r.Target)
	pathEnd := len(text)
	if x.client.IsValid() {
		text = clientaddr.Network(x.client, bits4, bits6).AppendTo(text)
	}
	x.Thread.groupText = text
	both := unsafe.String(unsafe.SliceData(text), len(text))
	return telemetry.GroupNames{agent, both[:pathEnd], both[pathEnd:], v.geoIP.Country(x.client), v.geoIP.ASTitle(x.client)}
}
