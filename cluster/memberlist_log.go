package cluster

import (
	"bytes"
	"fmt"
	"strings"
	"sync/atomic"
)

// rejectionLog receives memberlist's log. memberlist has no callback for rejected packets, so rejectionLog recognises
// and counts the log lines about them. cluster_test.go fails if the wording of those lines changes.
type rejectionLog struct{ cluster *Cluster }

func (r *rejectionLog) Write(line []byte) (int, error) {
	count := &r.cluster.count
	has := func(s string) bool { return bytes.Contains(line, []byte(s)) }
	switch {
	case has("stream label header"), has(`stream with unacceptable label ""`):
		// The peer closed the connection before sending a label. It was probably a port check, or a node that stopped.
		r.cluster.options.Log.Debug(string(bytes.TrimSpace(line)))
	case has("unacceptable label"), has("label header"):
		r.refuse(&count.wrongName, "another cluster's", line)
	case has("could decrypt"), has("Decrypt packet"), has("is not encrypted"), has("is encrypted and encryption is not configured"):
		r.refuse(&count.wrongKey, "wrong key", line)
	case has("delegate protocol version"):
		r.refuse(&count.malformed, "incompatible version", fmt.Appendf(nil, "%s: %v", bytes.TrimSpace(line), errVersion))
	case has("larger than limit"), has("message too large"), has("UserStateLen"):
		r.refuse(&count.oversized, "oversized", line)
	default:
		r.cluster.options.Log.Debug(string(bytes.TrimSpace(line)))
	}
	return len(line), nil
}

func (r *rejectionLog) refuse(counter *atomic.Uint64, what string, line []byte) {
	_, detail, found := strings.Cut(string(bytes.TrimSpace(line)), "memberlist: ")
	if !found {
		detail = string(line)
	}
	r.cluster.eventSometimes(counter.Add(1), "gossip.rejected", what, detail)
}
