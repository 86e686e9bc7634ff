// Package handover lets connections survive an upgrade. A WebSocket or a download may last for hours, so the old
// worker passes its socket to the new one, with the state of TLS, HTTP and the requests in progress. This package
// defines that state, its versions and its validation; docs/internals/handover.md explains the protocol.
//
//	text, err := group.Encode(reads)            // in the old worker
//	group, n, err := handover.Decode(text, fds) // in the new one, followed by Group.Check
//
// The types are a wire format between two builds. A changed meaning needs a new version in format.go, and golden files
// prove that earlier versions can still be read. Text that comes from peers is []byte, because encoding/json replaces
// invalid UTF-8. Times are durations, because the event loops of two processes have different clocks.
//
// A Group contains the keys of its TLS connections. Never write it to a log or a file, or send it to any process but
// the receiver.
package handover

import (
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/quota"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/internal/terms"
)

// Group is the unit of a handover: client and backend connections that must move together because exchanges link them.
// It contains several clients only if they share HTTP/2 backend connections.
type Group struct {
	Clients   []Client   `json:"clients"`
	Backends  []Backend  `json:"backends,omitempty"`
	Exchanges []Exchange `json:"exchanges,omitempty"`

	// Binding is private data of package server, such as the thread that serves the group. It is not sent to the other
	// process.
	Binding any `json:"-"`
}

// Socket is the transport state of a connection, below HTTP.
type Socket struct {
	FD     int            `json:"-"`
	Unsent []byte         `json:"unsent,omitempty"` // ciphertext if TLS is set
	TLS    *tlsconn.State `json:"tls,omitempty"`
}

// Client is the connection of a client. Exactly one of H1, H2 and Relay is set.
type Client struct {
	Socket   Socket         `json:"socket,omitzero"`
	Listener string         `json:"listener"`
	Peer     netip.AddrPort `json:"peer"`
	Local    netip.AddrPort `json:"local"`
	// Bind is the listener's bind address. A reload may have moved the listener, so that it no longer listens on this
	// connection's local address. In that case, Bind is the address from before the move.
	Bind    netip.AddrPort `json:"bind,omitzero"`
	Counted Counted        `json:"counted,omitzero"`
	// Drains is set if the connection is being drained because it now belongs elsewhere. Either another node has taken
	// over its row in the forwarding table, or another listener has taken over its address.
	Drains bool  `json:"drains,omitempty"`
	Opened int64 `json:"-"` // Unix time in ns, or 0 if unknown; see envelope

	H1    *ClientH1 `json:"h1,omitempty"`
	H2    *ClientH2 `json:"h2,omitempty"`
	Relay *Relay    `json:"relay,omitempty"`
}

// Counted records how a connection is counted against the node's connection limits. The old worker stays responsible
// for these counts until the new worker starts to serve the connection.
type Counted struct {
	Total    quota.Use `json:"total"`
	Listener quota.Use `json:"listener"`
	Client   quota.Use `json:"client"`
	Process  int       `json:"process"`
	Memory   uint64    `json:"memory"` // identifies the shared memory that holds the counts
}

// ClientH1 is the HTTP/1 state of a client connection.
type ClientH1 struct {
	Requests uint32        `json:"requests,omitempty"`  // requests so far, including the current one
	Unread   []byte        `json:"unread,omitempty"`    // input that is not parsed yet
	IdleLeft time.Duration `json:"idle_left,omitempty"` // time until an idle connection closes; 0 means the whole timeout
	Current  *RequestH1    `json:"current,omitempty"`   // nil between requests
}

// RequestH1 is the framing of the current request and its response.
type RequestH1 struct {
	Body h1.BodyState `json:"body"`
	// The next four fields say how the response's body is framed. They apply once the response's head has been sent,
	// and at most one of them is set.
	Chunked    bool  `json:"chunked,omitempty"`
	HasLength  bool  `json:"has_length,omitempty"`
	UntilClose bool  `json:"until_close,omitempty"`
	NoBody     bool  `json:"no_body,omitempty"`
	BodyLeft   int64 `json:"body_left,omitempty"` // body bytes left, if HasLength is set
	IsLast     bool  `json:"last,omitempty"`      // the connection closes after the response
}

// ClientH2 is the HTTP/2 state of a client connection. Some of its streams may have no Exchange. All that is left to do
// on such a stream is to send its queued output, or to discard its input.
type ClientH2 struct {
	Conn         *h2.State     `json:"conn"`
	IdleFor      time.Duration `json:"idle_for,omitempty"`
	GoawayFirst  bool          `json:"goaway_first,omitempty"` // when draining, send GOAWAY before END_STREAM
	ResponseRead bool          `json:"response_read,omitempty"`
}

// Relay is the backend connection to which all bytes of a client go.
type Relay struct {
	Socket      Socket        `json:"socket,omitzero"`
	Backend     BackendID     `json:"backend"`
	IdleTimeout time.Duration `json:"idle_timeout"`
	IdleLeft    time.Duration `json:"idle_left,omitempty"` // 0 means the whole timeout
	Age         time.Duration `json:"age"`
	BytesIn     int64         `json:"in,omitempty"` // from the client, so far
	BytesOut    int64         `json:"out,omitempty"`
}

// BackendID is the wire form of terms.BackendID.
type BackendID struct {
	Pool    string `json:"pool"`
	Address string `json:"address"`
}

// ID converts b to an terms.BackendID.
func (b BackendID) ID() terms.BackendID { return terms.BackendID(b) }

// Backend is an HTTP connection to a backend, with at least one exchange. It serves no further request. Exactly one of H1
// and H2 is set.
type Backend struct {
	Socket  Socket     `json:"socket,omitzero"`
	Written uint64     `json:"written"` // bytes that the kernel has accepted
	H1      *BackendH1 `json:"h1,omitempty"`
	H2      *BackendH2 `json:"h2,omitempty"`
}

// BackendH1 is the HTTP/1 state of a backend connection.
type BackendH1 struct {
	// Body is the state of the response body. It is nil before the response head, and in a tunnel.
	Body       *h1.BodyState `json:"body,omitempty"`
	UntilClose bool          `json:"until_close,omitempty"` // the response body ends when the connection closes
	Chunked    bool          `json:"chunked,omitempty"`     // the request body is chunked
	Method     []byte        `json:"method"`                // as the backend got it
	Upgrade    bool          `json:"upgrade,omitempty"`     // the request to the backend had an Upgrade header
}

// BackendH2 is the HTTP/2 state of a backend connection. It includes the history of our PINGs, because gRPC servers
// disconnect a client that sends too many.
type BackendH2 struct {
	Conn       *h2.State     `json:"conn"`
	SilentFor  time.Duration `json:"silent_for,omitempty"`
	Pings      int           `json:"pings,omitempty"`       // PINGs since the last HEADERS or DATA frame
	PingAge    time.Duration `json:"ping_age,omitempty"`    // time since the last PING
	PingOpened int           `json:"ping_opened,omitempty"` // streams opened up to the last PING
}

// Sockets returns the sockets of the group, in the order in which their descriptors are sent.
func (g *Group) Sockets() []*Socket {
	all := make([]*Socket, 0, len(g.Clients)+len(g.Backends)+1)
	for i := range g.Clients {
		c := &g.Clients[i]
		all = append(all, &c.Socket)
		if c.Relay != nil {
			all = append(all, &c.Relay.Socket)
		}
	}
	for i := range g.Backends {
		all = append(all, &g.Backends[i].Socket)
	}
	return all
}

// FDs returns the descriptors of Sockets.
func (g *Group) FDs() (all []int) {
	for _, s := range g.Sockets() {
		all = append(all, s.FD)
	}
	return all
}

// Close closes this process's descriptors for the group. The connections stay open if another process holds them too.
func (g *Group) Close() {
	for _, s := range g.Sockets() {
		unix.Close(s.FD)
	}
}

// CheckTransport returns the reason why t cannot be detached now, or None if it can. It also returns the formats that
// the receiver must support to take over t.
func CheckTransport(t loop.Transport) (Obstacle, Formats) {
	switch t := t.(type) {
	case *loop.Conn:
		if t.Movable() {
			return None, 0
		}
	case *tlsconn.Conn:
		if !t.HasRecordLayer() {
			return TLS, 0
		}
		if t.CanDetach() {
			return None, TLS1
		}
	}
	return Busy, 0
}

// Detach removes t from its loop. t must have passed CheckTransport. Afterwards, only the returned Socket holds the TLS
// keys.
func Detach(t loop.Transport) (s Socket) {
	if secure, ok := t.(*tlsconn.Conn); ok {
		s.FD, s.Unsent, s.TLS = secure.Detach()
		return s
	}
	s.FD, s.Unsent = t.(*loop.Conn).HandOver()
	return s
}

// AttachClient resumes a client connection after a handover. It initialises the given loop.Conn with the socket, and u
// receives the input. If the loop cannot watch the socket, it calls u.Ended later.
//
// Attach each socket only once, and in only one process. Otherwise two connections would encrypt with the same TLS
// keys, and reuse nonces.
func (s *Socket) AttachClient(l *loop.Loop, raw *loop.Conn, u loop.User) loop.Transport {
	raw.Adopt(l, s.FD, u, false, 0, s.Unsent)
	return s.transport(l, raw, u)
}

// AttachBackend is AttachClient for a connection to a backend. written is Backend.Written, or 0.
func (s *Socket) AttachBackend(l *loop.Loop, raw *loop.Conn, u loop.User, written uint64) loop.Transport {
	raw.Adopt(l, s.FD, u, true, written, s.Unsent)
	return s.transport(l, raw, u)
}

func (s *Socket) transport(l *loop.Loop, raw *loop.Conn, u loop.User) loop.Transport {
	if s.TLS == nil {
		return raw
	}
	secure := tlsconn.Attach(l, raw, s.TLS)
	secure.SetUser(u)
	return secure
}
