package handover

import (
	"time"

	"github.com/cirque-lb/lb/l7"
)

// Exchange is a request that a backend has received, with as much of its response as the client has.
type Exchange struct {
	Client        int    `json:"client"`           // index in Group.Clients
	Stream        uint32 `json:"stream,omitempty"` // on that connection; 0: it is HTTP/1
	Connection    int    `json:"connection"`       // index in Group.Backends
	BackendStream uint32 `json:"backend_stream,omitempty"`

	Route   Route     `json:"route"`
	Pool    string    `json:"pool"`
	Backend BackendID `json:"backend"`
	// Filters has a name for each filter of the listener and the route whose further phases the receiver runs, and ""
	// for the others. It is empty if there is no such filter.
	Filters []string `json:"filters,omitempty"`

	Request  Request   `json:"request"`
	Response *Response `json:"response,omitempty"` // nil until the client has its head
	Attempt  Attempt   `json:"attempt"`
	Times    Times     `json:"times"`
	Timeout  Timeout   `json:"timeout"`
	Trace    *Trace    `json:"trace,omitempty"`

	BytesIn   int64  `json:"in,omitempty"` // of the bodies, so far
	BytesOut  int64  `json:"out,omitempty"`
	LogFields Fields `json:"log_fields,omitempty"` // of filters
	Private   bool   `json:"private,omitempty"`    // see l7.Session.KeepPrivate
}

// Route identifies a route in a configuration that may have changed since the request began.
type Route struct {
	Match    string `json:"match"`    // matchtext.Full
	Position int    `json:"position"` // among the routes
}

// Request is the head of a request after the Request phases, and the progress of its body.
type Request struct {
	Method  []byte     `json:"method"`
	Host    []byte     `json:"host,omitempty"`
	Target  []byte     `json:"target"`
	Upgrade []byte     `json:"upgrade,omitempty"`
	Version l7.Version `json:"version"`
	Header  Fields     `json:"header,omitempty"`
	Length  int64      `json:"length"` // -1: unknown

	GeneratedKey bool  `json:"generated_key,omitempty"` // the client of an extended CONNECT sent no Sec-WebSocket-Key
	MaxBody      int64 `json:"max_body,omitempty"`
	Complete     bool  `json:"complete,omitempty"` // in a tunnel: the client has closed its direction
	Paused       bool  `json:"paused,omitempty"`
	HasInterim   bool  `json:"has_interim,omitempty"` // the client has a 1xx response
}

// Response is the head of a response after the Response phases, and the progress of its body. Status 101 is a tunnel.
type Response struct {
	Status   int        `json:"status"`
	Version  l7.Version `json:"version"`
	Header   Fields     `json:"header,omitempty"`
	Length   int64      `json:"length"`             // -1: unknown
	Complete bool       `json:"complete,omitempty"` // only in a tunnel: the backend has closed its direction
	Paused   bool       `json:"paused,omitempty"`
}

// Attempt is the attempt in progress, and what a retry needs.
type Attempt struct {
	Number         int    `json:"number"`                // from 1
	Unprocessed    int    `json:"unprocessed,omitempty"` // earlier attempts that no backend processed
	MaybeProcessed bool   `json:"maybe_processed,omitempty"`
	ByBalancer     bool   `json:"by_balancer,omitempty"`
	Reused         bool   `json:"reused,omitempty"` // the connection had served a request before
	Offset         uint64 `json:"offset,omitempty"` // Backend.Written before the request
	InterimBytes   int    `json:"interim_bytes,omitempty"`
	HashKey        uint64 `json:"hash_key,omitempty"`

	Connect      bool   `json:"connect,omitempty"`       // the backend got an extended CONNECT
	WebSocketKey []byte `json:"websocket_key,omitempty"` // that its response must confirm

	CanReplay bool   `json:"can_replay,omitempty"` // Body has all bytes so far
	Body      []byte `json:"body,omitempty"`
	Trailers  Fields `json:"trailers,omitempty"`
}

// Times are the instants of an exchange.
type Times struct {
	Start time.Time     `json:"start"`
	Age   time.Duration `json:"age"`

	// After the start. Responded is negative before the response.
	Dispatched time.Duration `json:"dispatched"`
	Attempted  time.Duration `json:"attempted"`
	Sent       time.Duration `json:"sent"`
	Responded  time.Duration `json:"responded"`

	// From now.
	Wait     time.Duration `json:"wait"`               // for the next event of client or backend
	Extra    time.Duration `json:"extra,omitempty"`    // by which Wait grows if no retry is possible
	Deadline time.Duration `json:"deadline,omitempty"` // 0: none
}

// Timeout has the timeouts of the route, as the request began with them.
type Timeout struct {
	Request        time.Duration `json:"request"`
	Attempt        time.Duration `json:"attempt,omitempty"`
	Idle           time.Duration `json:"idle"`
	Tunnel         time.Duration `json:"tunnel"`
	Total          time.Duration `json:"total"`
	DefaultRequest bool          `json:"default_request,omitempty"`
	DefaultIdle    bool          `json:"default_idle,omitempty"`
}

// Trace has the spans that the last worker reports.
type Trace struct {
	ID      [16]byte `json:"id"`
	Span    [8]byte  `json:"span"`
	Parent  [8]byte  `json:"parent"`
	Attempt [8]byte  `json:"attempt"`
	Sampled bool     `json:"sampled,omitempty"`
}

// Fields are the name and the value of each field, in their order.
type Fields [][2][]byte

// FieldsOf returns a copy of h.
func FieldsOf(h []l7.Field) Fields {
	if len(h) == 0 {
		return nil
	}
	all := make(Fields, len(h))
	for i, f := range h {
		all[i] = [2][]byte{[]byte(f.Name), []byte(f.Value)}
	}
	return all
}

// Header returns a copy of the fields.
func (all Fields) Header() l7.Header {
	if len(all) == 0 {
		return nil
	}
	h := make(l7.Header, len(all))
	for i, f := range all {
		h[i] = l7.Field{Name: string(f[0]), Value: string(f[1])}
	}
	return h
}

// Head returns a copy of the head, without the fields that describe the connection.
func (r *Request) Head() l7.Request {
	return l7.Request{Method: string(r.Method), Host: string(r.Host), Target: string(r.Target), Upgrade: string(r.Upgrade),
		Version: r.Version, Header: r.Header.Header(), Length: r.Length}
}

// IsTunnel reports whether bytes flow in both directions, after a 101.
func (x *Exchange) IsTunnel() bool { return x.Response != nil && x.Response.Status == 101 }
