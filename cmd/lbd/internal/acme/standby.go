package acme

import "time"

// A living owner orders nothing if its disk is full, or if its configuration lacks the
// certificate. The other nodes then take over, in the order of rendezvous hashing.

// standbyStep is how long work must be due before the next node begins it.
const standbyStep = 2 * time.Minute

// owns reports whether this node is the owner of a record.
func (m *Manager) owns(record string) bool {
	return m.replicas == nil || m.replicas.owner(record) == m.o.Node
}

// takesOver reports whether the work for a record has been due for so long that it is the turn of
// this node.
func (m *Manager) takesOver(record string, due bool, now time.Time) bool {
	if !due {
		delete(m.dueSince, record)
		return false
	}
	if since, known := m.dueSince[record]; !known || since.After(now) {
		m.dueSince[record] = now
	}
	return now.Sub(m.dueSince[record]) >= time.Duration(m.replicas.place(record))*standbyStep
}

// isUnattended reports whether a certificate is due and no node is ordering it. Only the owner
// changes the CA, because nodes with different CAs would replace each other's certificates.
func (m *Manager) isUnattended(id, directory string, now time.Time) bool {
	var o order
	m.store.read(orderKind+id, &o)
	if o.isAtOtherCA(directory) || o.Busy && now.Before(o.Next.Add(orderTimeout)) {
		return false
	}
	return m.due(id, directory, now)
}
