package handover

import (
	"time"

	"github.com/cirque-lb/lb/l7"
)

// Exchange is a request that a backend has received, together with the part of its response that has gone to the
// client.
type Exchange struct {
	Client        int    `json:"client"`           // index in Group.Clients
	Stream        uint32 `json:"stream,omitempty"` // stream ID on the client connection; 0 for HTTP/1
	Connection    int    `json:"connection"`       // index in Group.Backends
	BackendStream uint32 `json:"backend_stream,omitempty"`

	Route   Route     `json:"route"`
	Pool    string    `json:"pool"`
	Backend BackendID `json:"backend"`
	// Filters tells the new worker which filters still have work to do on this request. It has one entry for each
	// filter of the listener and the route. The entry is the filter's name, or "" if the filter is finished. If all
	// filters are finished, the list is empty.
	Filters []string `json:"filters,omitempty"`

	Request  Request   `json:"request"`
	Response *Response `json:"response,omitempty"` // nil until the response head has gone to the client
	Attempt  Attempt   `json:"attempt"`
	Times    Times     `json:"times"`
	Timeout  Timeout   `json:"timeout"`
	Trace    *Trace    `json:"trace,omitempty"`

	BytesIn   int64  `json:"in,omitempty"` // body bytes so far; BytesOut counts likewise
	BytesOut  int64  `json:"out,omitempty"`
	LogFields Fields `json:"log_fields,omitempty"` // log fields that filters added
	Private   bool   `json:"private,omitempty"`    // see l7.Session.KeepPrivate

	InFlight []InFlight `json:"in_flight,omitempty"`
}

// InFlight names a limit on concurrent requests against which an exchange counts.
type InFlight struct {
	Key     uint64 `json:"key"`               // in the table of package quota
	Cluster bool   `json:"cluster,omitempty"` // all nodes share the limit
}

// Route identifies a route in a configuration that may have changed since the request began.
type Route struct {
	Match    string `json:"match"`    // the route's conditions, as formatted by matchtext.Full
	Position int    `json:"position"` // position in the list of routes
}

// Request holds the request's head, as the filters left it, and the progress of its body.
type Request struct {
	Method  []byte     `json:"method"`
	Host    []byte     `json:"host,omitempty"`
	Target  []byte     `json:"target"`
	Upgrade []byte     `json:"upgrade,omitempty"`
	Version l7.Version `json:"version"`
	Header  Fields     `json:"header,omitempty"`
	Length  int64      `json:"length"` // -1 if unknown

	// GeneratedKey is set if the proxy made up the Sec-WebSocket-Key, because the client's extended CONNECT had none.
	GeneratedKey bool  `json:"generated_key,omitempty"`
	MaxBody      int64 `json:"max_body,omitempty"`
	Complete     bool  `json:"complete,omitempty"` // the request has ended; in a tunnel, the client closed its side
	Paused       bool  `json:"paused,omitempty"`
	HasInterim   bool  `json:"has_interim,omitempty"` // the client has received a 1xx response
}

// Response holds the response's head, as the filters left it, and the progress of its body. Status 101 means that the
// exchange has become a tunnel.
type Response struct {
	Status   int        `json:"status"`
	Version  l7.Version `json:"version"`
	Header   Fields     `json:"header,omitempty"`
	Length   int64      `json:"length"`             // -1 if unknown
	Complete bool       `json:"complete,omitempty"` // only in a tunnel: the backend has closed its direction
	Paused   bool       `json:"paused,omitempty"`
}

// Attempt describes the current attempt to get a response from a backend, and holds the data needed for a retry.
type Attempt struct {
	Number         int    `json:"number"`                // counts from 1
	Unprocessed    int    `json:"unprocessed,omitempty"` // earlier attempts that no backend processed
	MaybeProcessed bool   `json:"maybe_processed,omitempty"`
	ByBalancer     bool   `json:"by_balancer,omitempty"`
	Reused         bool   `json:"reused,omitempty"` // the connection had served a request before
	Offset         uint64 `json:"offset,omitempty"` // bytes written on the connection before this request
	InterimBytes   int    `json:"interim_bytes,omitempty"`
	HashKey        uint64 `json:"hash_key,omitempty"`

	Connect      bool   `json:"connect,omitempty"`       // the backend got an extended CONNECT
	WebSocketKey []byte `json:"websocket_key,omitempty"` // the key that the backend's response must confirm

	CanReplay bool   `json:"can_replay,omitempty"` // Body holds the whole request body so far
	Body      []byte `json:"body,omitempty"`
	Trailers  Fields `json:"trailers,omitempty"`
}

// Times holds the timestamps and pending timeouts of an exchange.
type Times struct {
	Start time.Time     `json:"start"`
	Age   time.Duration `json:"age"`

	// These durations are measured from Start. Responded is negative until the response arrives.
	Dispatched time.Duration `json:"dispatched"`
	Attempted  time.Duration `json:"attempted"`
	Sent       time.Duration `json:"sent"`
	Responded  time.Duration `json:"responded"`

	// These durations are measured from now.
	Wait     time.Duration `json:"wait"`               // time until waiting for the client or backend times out
	Extra    time.Duration `json:"extra,omitempty"`    // added to Wait if no retry is possible
	Deadline time.Duration `json:"deadline,omitempty"` // 0 means no deadline
}

// Timeout holds the route's timeouts as they were when the request began.
type Timeout struct {
	Request        time.Duration `json:"request"`
	Attempt        time.Duration `json:"attempt,omitempty"`
	Idle           time.Duration `json:"idle"`
	Tunnel         time.Duration `json:"tunnel"`
	Total          time.Duration `json:"total"`
	DefaultRequest bool          `json:"default_request,omitempty"`
	DefaultIdle    bool          `json:"default_idle,omitempty"`
}

// Trace identifies the request's spans. The worker that finishes the request reports them.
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
