package proxy

import (
	"context"

	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/stats"
)

// ConnectionIDs describes the QUIC connection IDs of a UDP socket.
type ConnectionIDs = server.ConnectionIDs

// Accept starts accepting connections on fd, a non-blocking listening socket, on the loop of the thread with this
// index. The proxy takes ownership of fd, even if Accept fails. Accept fails if the thread or the listener
// does not exist.
func (p *Proxy) Accept(index int, listener string, fd int) error {
	return p.server.Accept(index, listener, fd)
}

// AcceptDatagrams is like Accept, for HTTP/3 on the UDP socket fd.
func (p *Proxy) AcceptDatagrams(index int, listener string, fd int, ids ConnectionIDs) error {
	return p.server.AcceptDatagrams(index, listener, fd, ids)
}

// StopAccept stops accepting on fd and closes it.
func (p *Proxy) StopAccept(listener string, fd int) { p.server.StopAccept(listener, fd) }

// FailedRequests returns the last failed requests, connections and handshakes, newest first.
func (p *Proxy) FailedRequests() (all []stats.FailedRequest) {
	for _, t := range p.engine.Threads {
		all = t.FailedRequests.AppendTo(all)
	}
	return stats.LastFailures(all, stats.MaxFailedRequests)
}

// Connections lists the client connections that q selects, and closes them if q demands it. It fails if ctx ends first.
func (p *Proxy) Connections(ctx context.Context, q stats.ConnectionQuery) (stats.Connections, error) {
	return p.server.FindConnections(ctx, q)
}

// SetTicketKeys encrypts new session tickets with the first key and accepts tickets of all
// keys. It returns an error if keys is empty. If it is never called, the proxy creates its
// own keys and changes them daily. A ticket is only valid for listeners with the same
// client CA.
func (p *Proxy) SetTicketKeys(keys [][32]byte) error {
	return p.engine.Certificates.SetTicketKeys(keys)
}

// CertificateRequests returns the domains that clients have asked for since the last call, but that have no
// certificate.
func (p *Proxy) CertificateRequests() (all []stats.CertificateRequest) {
	return p.engine.Certificates.CertificateRequests()
}
