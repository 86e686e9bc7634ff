package proxy

import (
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7/internal/server"
)

// Handover is an open connection on its way to another process, with its sockets and its state.
type Handover = server.Handover

// HandoverVersion is the version of Handover. A proxy rejects other versions; the connection then stays in its process
// and drains.
const HandoverVersion = server.HandoverVersion

// ConnectionIDs describes the QUIC connection IDs of a UDP socket.
type ConnectionIDs = server.ConnectionIDs

// Accept starts to accept connections on fd, a non-blocking listening socket, in the loop
// of a thread. The proxy owns fd, even if Accept fails. It fails if thread or listener do
// not exist.
func (p *Proxy) Accept(index int, listener string, fd int) error {
	return p.server.Accept(index, listener, fd)
}

// AcceptDatagrams does the same for HTTP/3 on fd, a UDP socket.
func (p *Proxy) AcceptDatagrams(index int, listener string, fd int, ids ConnectionIDs) error {
	return p.server.AcceptDatagrams(index, listener, fd, ids)
}

// StopAccept stops accepting on fd and closes it.
func (p *Proxy) StopAccept(listener string, fd int) { p.server.StopAccept(listener, fd) }

// Export hands all open connections over that can be handed over, and later ones as soon as
// they can. export receives them; it must not block, and owns the sockets. Each connection
// counts as open until Transferred or Reclaim. Export(nil) ends the handover; the remaining
// connections drain if the proxy drains.
func (p *Proxy) Export(export func(Handover)) { p.server.Export(export) }

// Transferred counts connections as closed, because another process has them now.
func (p *Proxy) Transferred(all []Handover) {
	p.server.CountMoved(len(all))
	p.server.Transferred(all)
}

// Reserve reports why this proxy cannot serve a connection, or nil. It does not use the
// sockets. After nil the connection counts as open and the caller has to call Import, so
// that a drain cannot end in between.
func (p *Proxy) Reserve(h Handover) error { return p.server.Reserve(h) }

// Import serves a connection that Reserve accepted. After an error, which a new
// configuration may cause, the caller still owns the sockets.
func (p *Proxy) Import(h Handover) error { return p.server.Import(h) }

// Reclaim serves an exported connection that the other process rejected, even if its
// listener or backend was removed in the meantime. It is not exported again, and still
// counts as open.
func (p *Proxy) Reclaim(h Handover) { p.server.Reclaim(h) }

// Rejected returns the last malformed requests, newest first.
func (p *Proxy) Rejected() []stats.Rejection { return p.server.Rejected() }

// SetTicketKeys encrypts new session tickets with the first key and accepts tickets of all
// keys. It returns an error if keys is empty. If it is never called, the proxy creates its
// own keys and changes them daily. A ticket is only valid for listeners with the same
// client CA.
func (p *Proxy) SetTicketKeys(keys [][32]byte) error {
	return p.engine.Certificates.SetTicketKeys(keys)
}

// CertificateRequests returns the domains without a certificate that clients have requested since the
// last call.
func (p *Proxy) CertificateRequests() (all []stats.CertificateRequest) {
	return p.engine.Certificates.CertificateRequests()
}
