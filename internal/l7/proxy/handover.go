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

// DecodeHandover is the inverse of Handover.Encode. It takes the group's sockets from the start of fds, and the
// Handover then owns them. The second result is the number of descriptors taken. That number is valid even after an
// error.
func DecodeHandover(text []byte, fds []int) (h *Handover, sockets int, err error) {
	return handover.Decode(text, fds)
}

// Export starts handing over the open connections to another process. As soon as a group of connections can move, it is
// passed to the callback. The callback runs on the loops, must not block, and takes ownership of the sockets.
//
// The first argument lists the formats that the other process understands. Pass 0 to announce a later export: nothing
// moves yet, but a drain will leave the connections open. Call Export again to switch to a different receiving process.
//
// The caller must call Transferred or Reclaim for each group. Until then the group is in transit, and counts as open.
// The export pauses while 64 sockets or 4 MiB are in transit. Meanwhile this proxy keeps serving the other connections.
func (p *Proxy) Export(reads Formats, give func(*Handover)) { p.server.Export(reads, give) }

// EndExport stops exporting. If the proxy is draining, the remaining connections then drain.
func (p *Proxy) EndExport() { p.server.EndExport() }

// Transferred counts a group as closed in this process. confirmed is set if the receiver has confirmed that it has the
// group. Without a confirmation, the receiver may or may not have it.
func (p *Proxy) Transferred(h *Handover, confirmed bool) { p.server.Transferred(h, confirmed) }

// Reclaim takes back an exported group and resumes serving it, even if its listener or backend has since been removed.
// If the other process rejected the group, the group is not offered again until the next call to Export.
func (p *Proxy) Reclaim(h *Handover, rejected bool) { p.server.Reclaim(h, rejected) }

// Reserve validates a group from another process, and returns an error if this proxy cannot serve it. It neither reads
// nor writes the sockets. After a success, the group counts as open until Import or Cancel, so that a drain cannot end
// meanwhile.
func (p *Proxy) Reserve(h *Handover) error {
	// Wait for any Commit in progress. Otherwise the group could refer to the new configuration, and a loop might start
	// serving the group while that loop is still on the old configuration.
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.server.Reserve(h)
}

// Import serves a reserved group, and owns its sockets.
func (p *Proxy) Import(h *Handover) { p.server.Import(h) }

// Cancel ends a reservation. The caller still owns the sockets.
func (p *Proxy) Cancel(h *Handover) { p.server.Cancel(h) }
