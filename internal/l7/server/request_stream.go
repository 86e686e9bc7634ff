package server

import (
	"errors"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// streamRequest is the request on an HTTP/2 or HTTP/3 stream. Both protocols have the same rules for heads.
type streamRequest struct {
	request      l7.Request
	authority    h1.Authority
	tunnel       httpmsg.TunnelH2
	generatedKey bool // the client sent no Sec-WebSocket-Key

	writeTimeout loop.Timeout
	progress     loop.Progress
	// These count the bytes that the client has read of the connection's other output; see checkReader.
	credit, newCredit int64
}

// build builds the exchange's request from the head h.
func (st *streamRequest) build(h *h2.Head, version l7.Version, client *Client) *l7.Error {
	r := &st.request
	header := r.Header[:0]
	*r = l7.Request{Method: h.Method, Scheme: client.Scheme, Host: h.Authority, Target: h.Path, Version: version, Length: h.Length}
	client.describe(r)
	limits := &client.Server.View.Load().Limits
	bad := st.convertConnect(h)
	for i := range h.Fields {
		f := &h.Fields[i]
		switch f.Name {
		case "host":
			bad = firstError(bad, st.setHost(f.Value))
			continue
		case "te", "content-length":
			continue
		}
		keep, err := h1.CheckField(f.Name, f.Value, limits)
		bad = firstError(bad, err)
		if keep {
			header = append(header, l7.Field(*f))
		}
	}
	r.Header = header
	if st.tunnel == httpmsg.TunnelRequested {
		st.convertWebSocketFields()
	}
	if h.TooLarge {
		return &l7.Error{Status: 431, Source: l7.FromClient, Reason: lb.HeadTooLarge}
	}
	bad = firstError(bad, h1.CheckTarget(r.Method, r.Target, limits))
	authority, err := h1.CheckHost(r.Host)
	st.authority = authority
	bad = firstError(bad, err)
	if bad != nil {
		return httpmsg.RequestError(bad)
	}
	return nil
}

var errHostMismatch = errors.New(":authority and host differ")

// setHost handles a Host field. The field must not contradict :authority (RFC 9113, section 8.3.1).
func (st *streamRequest) setHost(value string) error {
	if st.request.Host != "" && !h1.SameHost(st.request.Host, value) {
		return errHostMismatch
	}
	st.request.Host = value
	return nil
}

func firstError(a, b error) error {
	if a != nil {
		return a
	}
	return b
}

var errConnectProtocol = &h1.Error{Kind: h1.NotImplemented, Detail: ":protocol is not websocket"}

// convertConnect converts an extended CONNECT into a GET with Upgrade.
func (st *streamRequest) convertConnect(h *h2.Head) error {
	if h.Protocol == "" {
		return nil
	}
	if !httpfield.EqualFold(h.Protocol, "websocket") {
		return errConnectProtocol
	}
	st.tunnel = httpmsg.TunnelRequested
	r := &st.request
	r.Method, r.Upgrade, r.Length = "GET", "websocket", -1
	return nil
}

// webSocketNames maps the fields of a WebSocket's handshake to their spelling in RFC 6455.
var webSocketNames = map[string]string{
	"origin":                   "Origin",
	"sec-websocket-extensions": "Sec-WebSocket-Extensions",
	"sec-websocket-key":        "Sec-WebSocket-Key",
	"sec-websocket-protocol":   "Sec-WebSocket-Protocol",
	"sec-websocket-version":    "Sec-WebSocket-Version",
}

// convertWebSocketFields makes the fields of an extended CONNECT look like those of an HTTP/1 client. It adds a missing
// key, and restores the usual spelling, because some small WebSocket servers compare names by case.
func (st *streamRequest) convertWebSocketFields() {
	r := &st.request
	if r.Header.Get("sec-websocket-key") == "" {
		r.Header.Set("sec-websocket-key", httpmsg.WebSocketKey())
		st.generatedKey = true
	}
	for i, f := range r.Header {
		if name, ok := webSocketNames[f.Name]; ok {
			r.Header[i].Name = name
		}
	}
}

// openTunnel converts the backend's status into the status for a client that sent an extended CONNECT. A 101 opens the
// tunnel, and becomes a 200. A 2xx means that the backend did not upgrade. It becomes a 502, because the client would
// take any 2xx to mean that the tunnel is open.
func (st *streamRequest) openTunnel(res *l7.Response) int {
	switch {
	case res.Status == 101:
		st.tunnel = httpmsg.TunnelOpen
		if st.generatedKey {
			res.Header.Del("sec-websocket-accept")
		}
		return 200
	case res.Status < 300:
		return 502
	}
	return res.Status
}

// recordMalformed stores a malformed request, as far as it was parsed.
func (st *streamRequest) recordMalformed(t *Thread, e *l7.Error) {
	r := &st.request
	b := append(append(append(append(t.Scratch[:0], r.Method...), ' '), r.Target...), ' ')
	b = append(append(b, r.Version.String()...), "\r\n"...)
	if r.Host != "" {
		b = append(append(append(b, "Host: "...), r.Host...), "\r\n"...)
	}
	for _, f := range r.Header {
		if len(b) > stats.MaxFailureHead {
			break
		}
		b = append(append(append(append(b, f.Name...), ": "...), f.Value...), "\r\n"...)
	}
	t.Scratch = b[:0]
	t.recordMalformed(r, b, e)
}

// Streams wrap their bodies in frames, so they cannot send straight from a file.

func (st *streamRequest) CanSendFile(int) bool                 { return false }
func (st *streamRequest) SendFile(int, int64, int) (int, bool) { return 0, false }
