package proxy

import "github.com/cirque-lb/lb/internal/l7/handover"

// Handover is a group of open connections on its way to another process, with their sockets and their state. The state
// includes TLS keys, so exactly one process may pass it to Import or Reclaim.
type Handover = handover.Group

// Formats is a set of wire formats. Each is one version of one part of a Handover, such as its TLS state.
type Formats = handover.Formats

// SupportedFormats are the formats that this build reads and writes.
const SupportedFormats = handover.Supported

// ParseFormats parses the format names that another build has sent, ignoring any that this build does not know.
func ParseFormats(names []string) Formats { return handover.ParseFormats(names) }

// DecodeHandover is the inverse of Handover.Encode. The Handover takes ownership of the first descriptors in fds. The
// second result says how many, and is returned even with an error.
func DecodeHandover(text []byte, fds []int) (h *Handover, sockets int, err error) {
	return handover.Decode(text, fds)
}

// Export hands over the open connections, by passing each group to the callback as soon as that group can move. The
// callback runs on the loops, must not block, and takes ownership of the sockets. The first argument lists the formats
// that the receiver understands. If it is 0, nothing is exported yet, but a drain leaves the connections open for a
// later export.
//
// The caller must call Transferred or Reclaim for each group. Until then the group counts as open. Exporting pauses
// while 64 sockets or 4 MiB are waiting for such a call, and the remaining connections are still served here. Calling
// Export again replaces the receiver.
func (p *Proxy) Export(reads Formats, give func(*Handover)) { p.server.Export(reads, give) }

// EndExport stops exporting. If the proxy is draining, the remaining connections then drain.
func (p *Proxy) EndExport() { p.server.EndExport() }

// Transferred counts a group as closed in this process. confirmed is set if the receiver has confirmed that it has the
// group. Without a confirmation, the receiver may or may not have it.
func (p *Proxy) Transferred(h *Handover, confirmed bool) { p.server.Transferred(h, confirmed) }

// Reclaim serves an exported group again, even if its listener or backend has been removed in the meantime. If the
// receiver rejected the group, it stays here until Export is called with another receiver.
func (p *Proxy) Reclaim(h *Handover, rejected bool) { p.server.Reclaim(h, rejected) }

// Reserve validates a group from another process, and returns an error if this proxy cannot serve it. It neither reads
// nor writes the sockets. After a success, the group counts as open until Import or Cancel, so that a drain cannot end
// meanwhile.
func (p *Proxy) Reserve(h *Handover) error {
	// Wait for any Commit in progress. Otherwise the group could be bound to a new configuration, and reach the loops
	// before that configuration does.
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.server.Reserve(h)
}

// Import serves a reserved group, and owns its sockets.
func (p *Proxy) Import(h *Handover) { p.server.Import(h) }

// Cancel ends a reservation. The caller still owns the sockets.
func (p *Proxy) Cancel(h *Handover) { p.server.Cancel(h) }
