package acme

import (
	"slices"
	"time"
)

// The node that owns a certificate may be alive and still fail to obtain the certificate. For example, the node's disk
// may be full, its configuration may lack the certificate, or the CA may be unreachable from there. The other nodes
// then take over, in rendezvous hashing order.

// standbyStep is how long work must have been due before the next node in line starts it.
const standbyStep = 2 * time.Minute

// owns reports whether this node is the owner of a record.
func (m *Manager) owns(record string) bool {
	return m.replicas == nil || m.replicas.owner(record) == m.opts.Node
}

// hasTurn reports whether this node should do the work for a certificate. A node whose attempt failed for a local
// reason moves to the end of the line.
func (m *Manager) hasTurn(id, directory string, now time.Time) bool {
	if m.replicas == nil {
		return true
	}
	record := certificateKind + id
	place := m.replicas.rank(record)
	var o order
	m.storage.read(orderKind+id, &o)
	if slices.Contains(o.Unable, m.opts.Node) && !containsAll(o.Unable, m.replicas.members) && !o.isAtOtherCA(directory) &&
		m.needs(id, &o, directory, now) {
		place += len(m.replicas.members)
	}
	if place == 0 {
		delete(m.dueSince, record)
		return true
	}
	return m.takesOver(record, place, m.isUnattended(id, directory, now), now)
}

func containsAll(list, names []string) bool {
	return !slices.ContainsFunc(names, func(name string) bool { return !slices.Contains(list, name) })
}

// takesOver reports whether this node should take over the overdue work for a record. `place` is the node's position in
// the line of standby nodes. The further back a node is, the longer it waits: for example, place 2 waits for
// 2*standbyStep.
func (m *Manager) takesOver(record string, place int, due bool, now time.Time) bool {
	if !due {
		delete(m.dueSince, record)
		return false
	}
	if since, known := m.dueSince[record]; !known || since.After(now) {
		m.dueSince[record] = now
	}
	return now.Sub(m.dueSince[record]) >= time.Duration(place)*standbyStep
}

// isUnattended reports whether a certificate is due and no node is ordering it.
//
// It returns false if the last order went to a different CA, which leaves the new order to the certificate's owner.
// Otherwise, nodes configured with different CAs would keep replacing each other's certificates.
func (m *Manager) isUnattended(id, directory string, now time.Time) bool {
	var o order
	m.storage.read(orderKind+id, &o)
	if o.isAtOtherCA(directory) || o.Busy && (now.Before(o.Deadline) || now.Before(o.Next.Add(orderTimeout))) {
		return false
	}
	return m.due(id, directory, now)
}
