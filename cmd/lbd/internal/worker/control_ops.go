package worker

import (
	"net/netip"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/stats"
)

// Operations that a supervisor requests from a worker. Each may be repeated.
const (
	opHello      = "hello"      // exchange versions                helloRequest -> helloReply
	opListen     = "listen"     // store listening sockets          []socketName + fds
	opUnlisten   = "unlisten"   // close listening sockets          []socketName
	opHeld       = "held"       // return the stored sockets        heldRequest -> []socketName + fds
	opPrepare    = "prepare"    // build a configuration            packedConfig + fd of its files
	opCommit     = "commit"     // switch to it                     commitRequest
	opAbort      = "abort"      // discard it
	opConfig     = "document"   // return the current configuration -> packedConfig + fd of its files
	opAccept     = "accept"     // accept on exactly these slots    []slotThread
	opDatagrams  = "udp"        // replace the UDP sockets of an address datagramRequest + fds
	opSteering   = "steering"   // return their steering            netip.AddrPort -> + fds
	opState      = "state"      // health and operator overrides    lb.State
	opPing       = "ping"       // liveness of the event loops      -> pong
	opStats      = "stats"      // counters                         -> lb.Stats
	opRejected   = "refused"    // the last malformed requests      -> []lb.Rejection
	opPurge      = "purge"      // remove stored responses          lb.CachePurge -> purgeReply
	opCached     = "cached"     // explain the cache for a request  lb.CacheQuery -> lb.CacheExplanation
	opServed     = "served"     // recent responses of a backend    servedRequest -> bool
	opTickets    = "tickets"    // keys of session tickets          []ticketKey
	opHeartbeat  = "pulse"      // record heartbeats in this array  + fd
	opLogs       = "logs"       // replace the logs                 logsRequest + fds
	opTake       = "take"       // receive connections by this socket + fd
	opGive       = "give"       // hand over connections by this socket + fd
	opDrain      = "drain"      // finish and exit                  drainRequest
	opDetach     = "detach"     // the supervisor will disconnect as planned
	opDescriptor = "descriptor" // return a descriptor that hello names, or fdBinary   int -> + fd
	opBye        = "bye"        // sent by the worker before it exits lb.Stats
)

type helloRequest struct {
	Protocol int    `json:"protocol"`
	Version  string `json:"version"`
}

type helloReply struct {
	Protocol   int               `json:"protocol"`
	Version    string            `json:"version"`
	Set        int               `json:"crew"`
	Index      int               `json:"index"`
	Processes  int               `json:"processes"` // of the whole set
	Threads    int               `json:"threads"`
	PID        int               `json:"pid"`
	Started    int64             `json:"started"` // Unix time, ms
	Active     bool              `json:"active"`  // it has accepted connections
	Draining   bool              `json:"draining"`
	Drain      int64             `json:"drain,omitempty"` // ms that it may drain
	Generation uint64            `json:"generation"`      // 0: no configuration yet
	Held       int               `json:"held"`            // number of listening sockets
	Datagrams  []datagramSockets `json:"datagrams,omitempty"`
	Access     bool              `json:"access"`               // it writes an access log
	Flight     int               `json:"flight,omitempty"`     // descriptor of the flight recorder
	Crash      int               `json:"crash,omitempty"`      // descriptor of the start log, which receives crashes
	Cache      int               `json:"cache,omitempty"`      // descriptor of the cache's memory
	Disks      string            `json:"disks,omitempty"`      // its disks, see describeDisks
	Limits     int               `json:"limits,omitempty"`     // descriptor of the memory for limits
	Unconfined string            `json:"unconfined,omitempty"` // why it has no seccomp filter
}

// returnsDescriptors reports whether the reply to an operation may have descriptors.
func returnsDescriptors(op string) bool {
	return op == opHeld || op == opConfig || op == opSteering || op == opDescriptor
}

// socketName identifies a listening socket by the configured address and the slot.
type socketName struct {
	Bind netip.AddrPort `json:"bind"`
	Slot int            `json:"slot"`
}

// heldRequest requests as many sockets as one message can have, beginning at an index.
type heldRequest struct {
	From int `json:"from"`
}

type commitRequest struct {
	Generation uint64 `json:"generation"`
}

// slotThread is a slot, and the thread that accepts on it.
type slotThread struct {
	Slot   int `json:"slot"`
	Thread int `json:"thread"`
}

// servedRequest names a backend, and the age that its last good response may have.
type servedRequest struct {
	Backend lb.BackendID  `json:"backend"`
	Within  time.Duration `json:"within"` // ns
}

type pong struct {
	LoopAges     []int64                    `json:"beats"`                          // ms since each event loop last ran
	Certificates []stats.CertificateRequest `json:"certificate_requests,omitempty"` // see Server.CertificateRequests
}

// logsRequest comes with the descriptors of stderr and, with Access, of the access log.
type logsRequest struct {
	Access bool `json:"access"`
}

type drainRequest struct {
	Milliseconds int64 `json:"ms"` // until the remaining connections are closed
}

// datagramSockets are the UDP sockets of a worker for one address.
type datagramSockets struct {
	Bind     netip.AddrPort `json:"bind"`
	Actual   netip.AddrPort `json:"actual"`
	Listener string         `json:"listener"` // "": the worker only ends its connections
	Numbers  []uint16       `json:"numbers"`  // in connection IDs, by thread
	Node     uint32         `json:"node"`     // in connection IDs; it changes with the secret. 0: an older worker does not report it
}

// datagramRequest comes with a UDP socket per thread, and with the descriptors of the steering for
// the next supervisor. Without sockets, the worker closes those that it has for the address.
type datagramRequest struct {
	datagramSockets
	Secret []byte `json:"secret"`
}

// purgeReply is the response of a worker that has executed a purge.
type purgeReply struct {
	Unrecorded bool `json:"unrecorded,omitempty"` // its disks are out of use
}
