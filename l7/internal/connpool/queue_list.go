package connpool

// entryList is a doubly linked list of entries.
type entryList struct{ first, last *QueueEntry }

// add appends p.
func (l *entryList) add(p *QueueEntry) { l.insert(p, l.last) }

// restore returns a woken entry to its position. The list has only restored entries, so the
// search is short.
func (l *entryList) restore(p *QueueEntry) {
	var after *QueueEntry
	for next := l.first; next != nil && next.Since < p.Since; next = next.next {
		after = next
	}
	l.insert(p, after)
}

// insert inserts p after another entry, or at the beginning if that is nil.
func (l *entryList) insert(p, after *QueueEntry) {
	p.list, p.prev = l, after
	if after != nil {
		p.next, after.next = after.next, p
	} else {
		p.next, l.first = l.first, p
	}
	if p.next != nil {
		p.next.prev = p
	} else {
		l.last = p
	}
}

// unlink removes p from its list, if it is in one.
func (p *QueueEntry) unlink() {
	l := p.list
	if l == nil {
		return
	}
	if p.prev != nil {
		p.prev.next = p.next
	} else {
		l.first = p.next
	}
	if p.next != nil {
		p.next.prev = p.prev
	} else {
		l.last = p.prev
	}
	p.list, p.next, p.prev = nil, nil, nil
}
