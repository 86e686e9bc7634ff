package tlsrecord

// Handshake messages.
const (
	messageTicket    = 4
	messageFinished  = 20
	messageKeyUpdate = 24

	messageHeaderSize = 4
	maxTicketSize     = 64 << 10 // as in crypto/tls
)

// readMessages handles the content of a handshake record. It applies KeyUpdate messages, and skips the session tickets
// that a client receives. A message may be split across records at any byte.
func (l *Layer) readMessages(p []byte) error {
	switch {
	case len(p) == 0, !l.suite.tls13 && !l.client:
		return reject(unexpectedMessage)
	case !l.suite.tls13:
		return reject(noRenegotiation)
	}
	for len(p) > 0 {
		switch {
		case l.skip > 0:
			n := min(len(p), int(l.skip))
			p, l.skip = p[n:], l.skip-uint32(n)
		case l.messageSize < messageHeaderSize:
			n := copy(l.message[l.messageSize:], p)
			p, l.messageSize = p[n:], l.messageSize+uint8(n)
			if err := l.beginMessage(); err != nil {
				return err
			}
		default:
			return l.readKeyUpdate(p)
		}
	}
	return nil
}

// keyUpdateHeader is the header of a KeyUpdate message. It is the only complete header that can remain in Layer.message
// at the end of a record, because beginMessage consumes or rejects all others at once.
var keyUpdateHeader = [messageHeaderSize]byte{messageKeyUpdate, 0, 0, 1}

// beginMessage checks the header of a message once it is complete.
func (l *Layer) beginMessage() error {
	if l.messageSize < messageHeaderSize {
		return nil
	}
	switch length := uint32(l.message[1])<<16 | uint32(l.message[2])<<8 | uint32(l.message[3]); {
	case l.message == keyUpdateHeader:
	case l.message[0] == messageTicket && l.client && 0 < length && length <= maxTicketSize:
		l.messageSize, l.skip = 0, length
	case l.message[0] == messageKeyUpdate:
		return reject(decodeError)
	default:
		return reject(unexpectedMessage)
	}
	return l.countUseless()
}

// readKeyUpdate handles a KeyUpdate message (RFC 8446, section 4.6.3). body is everything in the record after the
// message's header.
func (l *Layer) readKeyUpdate(body []byte) error {
	switch {
	case len(body) > 1: // a KeyUpdate must be the last message in its record
		return reject(unexpectedMessage)
	case body[0] > 1:
		return reject(decodeError)
	}
	l.messageSize = 0
	l.updateDue = l.updateDue || body[0] == 1
	l.in.update(l.suite)
	return nil
}

// UpdateDue reports whether the peer waits for a KeyUpdate.
func (l *Layer) UpdateDue() bool { return l.updateDue }

// AppendUpdate appends a KeyUpdate and changes the key, if the peer has requested that or the key has reached its
// limit. Call it before sealing data. One KeyUpdate answers all of the peer's requests since the last call.
func (l *Layer) AppendUpdate(dst []byte) []byte {
	if !l.updateDue && (l.out.sequence < updateAfter || !l.suite.tls13) {
		return dst
	}
	dst = l.seal(dst, typeHandshake, []byte{messageKeyUpdate, 0, 0, 1, 0})
	l.out.update(l.suite)
	l.updateDue = false
	return dst
}
