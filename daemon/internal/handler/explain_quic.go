package handler

import (
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/quicid"
	"github.com/cirque-lb/lb/internal/steering"
)

// quicID explains which node and socket a connection ID names. If the ID names this node, the explanation includes the
// worker.
func (e *explanation) quicID(q admin.ExplainRequest) error {
	id, err := hex.DecodeString(strings.NewReplacer(":", "", " ", "").Replace(strings.TrimPrefix(q.QUICID, "0x")))
	if err != nil {
		return badRequest("%q is not a connection ID: expected %d hexadecimal digits", q.QUICID, 2*quicid.Len)
	}
	secret := e.s.State.QUICSecret
	if secret == nil {
		return badRequest("no listener has `http3: true`, so this node reads no connection IDs")
	}
	if len(id) != quicid.Len {
		e.out.Verdict = fmt.Sprintf("the ID has %d bytes, but lbd's IDs have %d: "+
			"use the destination ID from a client packet sent after the handshake", len(id), quicid.Len)
		return nil
	}
	target, ours := quicid.NewKey(secret).Target([quicid.Len]byte(id))
	nodes := append([]api.Peer{{Member: steering.Member{Name: e.s.Name}}}, e.s.Peers...)
	at := slices.IndexFunc(nodes, func(p api.Peer) bool { return quicid.Node(secret, p.Name) == target.Node })
	if !ours || at < 0 {
		e.out.Verdict = "the ID names no known node: a handshake packet goes to the owner of its row, " +
			"and any later packet gets a stateless reset"
		return nil
	}
	e.out.QUIC = &admin.QUICTarget{Node: nodes[at].Name, Socket: int(target.Socket)}
	switch p := nodes[at]; {
	case at == 0:
		e.quicWorkers(target.Socket, q.Listener)
	case p.State.Serves():
		e.out.Verdict = fmt.Sprintf("the connection belongs to node %s; the same command there shows its worker", p.Name)
	default:
		e.out.Verdict = fmt.Sprintf("the connection belongs to node %s, which does not answer gossip; "+
			"if its fast path is silent as well, the client gets a stateless reset", p.Name)
	}
	return nil
}

// quicWorkers adds to the explanation the worker threads that read the QUIC socket with the given number. Sockets are
// numbered per listener, so several may match. If `only` is not empty, just that listener is searched.
func (e *explanation) quicWorkers(socket uint16, only string) {
	e.out.Verdict = "the connection belongs to this node, but no worker has its socket: the client gets a stateless reset"
	for _, w := range e.s.Workers {
		for _, listener := range slices.Sorted(maps.Keys(w.QUICSockets)) {
			if thread := slices.Index(w.QUICSockets[listener], socket); thread >= 0 && (only == "" || only == listener) {
				e.out.QUIC.Workers = append(e.out.QUIC.Workers,
					admin.QUICWorker{Listener: listener, Name: w.Name, PID: w.PID, Thread: thread, State: w.State})
				e.out.Verdict = "the connection belongs to this node"
			}
		}
	}
}
