package l7

// crypto/tls sends the session ticket of TLS 1.3 with the handshake. A client that only writes, such
// as a log shipper, never reads it. The kernel of that client then closes the socket with an RST, and
// discards the data that it has not sent yet. So wire withholds the ticket until its next write.

const (
	encryptedRecord = 23 // the type of all encrypted records of TLS 1.3
	// Lengths of an encrypted Finished message with SHA-256 and SHA-384. Tickets are longer.
	shortFinished, longFinished = 53, 69
)

// withholdTicket returns the records of a server's handshake without the session ticket, which it
// stores. The ticket is the last record, and follows Finished or has a write of its own.
func (w *wire) withholdTicket(p []byte) []byte {
	for at, mayFollow := 0, true; at+recordHeader <= len(p); {
		encrypted, length := p[at] == encryptedRecord, int(p[at+3])<<8|int(p[at+4])
		end := at + recordHeader + length
		if end == len(p) && encrypted && mayFollow && length > longFinished {
			w.ticket = append(w.ticket, p[at:]...)
			return p[:at]
		}
		at, mayFollow = end, encrypted && (length == shortFinished || length == longFinished)
	}
	return p
}
