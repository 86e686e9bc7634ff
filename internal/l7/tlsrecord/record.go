// Package tlsrecord lets a TLS connection move to another process, and stay idle without buffers. crypto/tls can do
// neither. So this package replaces it after the handshake: it is the record layer of TLS 1.3 (RFC 8446, section 5)
// and TLS 1.2 (RFC 5246, section 6.2) for AEAD suites.
//
// It does no I/O, and has no cipher of its own. No type may be used concurrently. Start at Capture, which obtains a Layer
// from a handshake of crypto/tls, then read Layer.Seal and Layer.Open.
package tlsrecord

import (
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	"slices"
)

const (
	// HeaderSize is the length of a record's header.
	HeaderSize = 5
	// MaxPlaintext is the most data in one record.
	MaxPlaintext = 16 << 10

	tagSize           = 16
	explicitNonceSize = 8 // length of the explicit GCM nonce in TLS 1.2
	maxCiphertext12   = MaxPlaintext + 2048
	maxCiphertext13   = MaxPlaintext + 256

	// segmentData is how much data a record can hold and still fit into one packet of 1280 bytes (the minimum IPv6 MTU)
	// with TCP timestamps.
	segmentData = 1280 - 40 - 32 - HeaderSize - explicitNonceSize - tagSize

	// updateAfter is how many records are encrypted with one TLS 1.3 key before it is replaced. RFC 8446, section 5.5,
	// permits 2^24.5.
	updateAfter = 1 << 24
	// maxUseless limits consecutive records or messages that carry no application data, as in crypto/tls.
	maxUseless = 16
)

// Content types.
const (
	typeAlert     = 21
	typeHandshake = 22
	typeData      = 23
)

// Alert levels and descriptions.
const (
	levelWarning = 1
	levelFatal   = 2

	closeNotify       = 0
	unexpectedMessage = 10
	badRecordMAC      = 20
	recordOverflow    = 22
	decodeError       = 50
	protocolVersion   = 70
	userCanceled      = 90
	noRenegotiation   = 100
)

// Layer seals and opens the records of one connection.
//
// Invariant: a key and its sequence number are held by exactly one Layer or State. A second holder would repeat a
// nonce, which reveals plaintext and permits forgery.
type Layer struct {
	suite   *suite
	in, out direction

	skip        uint32                  // bytes of a session ticket that are still to come
	message     [messageHeaderSize]byte // header of an incomplete handshake message
	messageSize uint8                   // bytes used in Layer.message
	useless     uint8                   // consecutive records and messages without application data
	client      bool
	updateDue   bool // the peer has requested a KeyUpdate

	// These cipher arguments are fields because local variables would escape to the heap.
	nonce      [nonceSize]byte
	additional [8 + HeaderSize]byte
}

// Headroom returns how many bytes Seal puts before the plaintext.
func (l *Layer) Headroom() int { return HeaderSize + l.suite.explicitNonce() }

// Tailroom returns how many bytes Seal puts behind the plaintext.
func (l *Layer) Tailroom() int {
	if l.suite.tls13 {
		return 1 + tagSize
	}
	return tagSize
}

// Seal appends one record with at most MaxPlaintext bytes of data to dst. Call AppendUpdate first.
//
// Seal encrypts in place if data starts exactly Headroom bytes past the end of dst, and the buffer has room for
// Tailroom more bytes after data.
func (l *Layer) Seal(dst, data []byte) []byte { return l.seal(dst, typeData, slices.Clip(data)) }

// SealMutable is like Seal, but may temporarily overwrite the byte just past the end of data. TLS 1.3 appends a content
// type byte to the plaintext before encrypting it. If data has spare capacity, SealMutable writes that byte in place,
// which saves a copy. The two slices must not overlap.
func (l *Layer) SealMutable(dst, data []byte) []byte { return l.seal(dst, typeData, data) }

// NextSize returns how many bytes of data the next record should carry at most. A peer cannot decrypt a record until
// all of it has arrived, so records start small. The first fits into one TCP segment, the second into two, and so on up
// to MaxPlaintext.
func (l *Layer) NextSize() int {
	return int(min((min(l.out.sequence, 16)+1)*segmentData, MaxPlaintext))
}

func (l *Layer) seal(dst []byte, kind byte, content []byte) []byte {
	if len(content) > MaxPlaintext {
		panic("record: plaintext is too long")
	}
	aead, start, outer := l.out.cipher(l.suite), len(dst), kind
	if l.suite.tls13 {
		outer = typeData
	}
	length := l.Headroom() - HeaderSize + len(content) + l.Tailroom()
	dst = append(dst, outer, 3, 3, byte(length>>8), byte(length))
	l.out.nonce(&l.nonce)
	switch additional := append(l.additional[:0], dst[start:]...); {
	case l.suite.tls13 && cap(content) > len(content):
		inner := content[:len(content)+1]
		saved := inner[len(content)]
		inner[len(content)] = kind
		dst = aead.Seal(dst, l.nonce[:], inner, additional)
		inner[len(content)] = saved
	case l.suite.tls13:
		body := len(dst)
		dst = append(append(dst, content...), kind) // copies nothing when encrypting in place
		dst = aead.Seal(dst[:body], l.nonce[:], dst[body:], additional)
	default:
		dst = append(dst, l.nonce[nonceSize-l.suite.explicitNonce():]...)
		dst = aead.Seal(dst, l.nonce[:], content, l.additional12(l.out.sequence, kind, len(content)))
	}
	l.out.sequence++
	return dst
}

// additional12 returns the additional data of TLS 1.2 (RFC 5246, section 6.2.3.3).
func (l *Layer) additional12(sequence uint64, kind byte, length int) []byte {
	return append(binary.BigEndian.AppendUint64(l.additional[:0], sequence), kind, 3, 3, byte(length>>8), byte(length))
}

// AppendCloseNotify appends the alert that ends the output.
func (l *Layer) AppendCloseNotify(dst []byte) []byte {
	return l.seal(dst, typeAlert, []byte{levelWarning, closeNotify})
}

// AppendAlert appends an alert that tells the peer about err, which Size or Open has returned. It appends nothing if
// err stands for an alert from the peer.
func (l *Layer) AppendAlert(dst []byte, err error) []byte {
	e, ok := err.(*net.OpError)
	if !ok || e.Op != localOp {
		return dst
	}
	level, description := byte(levelFatal), byte(e.Err.(tls.AlertError))
	if description == noRenegotiation { // RFC 5246, section 7.2.2
		level = levelWarning
	}
	return l.seal(dst, typeAlert, []byte{level, description})
}

// Errors take the same form as in crypto/tls.
const localOp, remoteOp = "local error", "remote error"

func reject(alert tls.AlertError) error { return &net.OpError{Op: localOp, Err: alert} }

// Missing returns how many more bytes are needed to complete the first record in p. If even the header is incomplete,
// it counts only the missing header bytes.
func Missing(p []byte) int {
	if len(p) < HeaderSize {
		return HeaderSize - len(p)
	}
	return max(0, declaredSize(p)-len(p))
}

func declaredSize(header []byte) int { return HeaderSize + int(binary.BigEndian.Uint16(header[3:])) }

// Size returns the length of the record with which p begins, or 0 if it is incomplete. An error ends the connection.
func (l *Layer) Size(p []byte) (int, error) {
	if len(p) < HeaderSize {
		return 0, nil
	}
	switch size := declaredSize(p); {
	case p[1] != 3 || p[2] != 3:
		return 0, reject(protocolVersion)
	case size > HeaderSize+maxCiphertext12, l.suite.tls13 && size > HeaderSize+maxCiphertext13:
		return 0, reject(recordOverflow)
	case size <= len(p):
		return size, nil
	}
	return 0, nil
}

// Open decrypts one whole record, as measured by Size, and returns the record's data, which may be empty. It appends
// the plaintext to buffer[:0]. To decrypt in place, pass record[Headroom():] as the buffer. Any other buffer must not
// overlap the record.
//
// The error is io.EOF for close_notify. After any error the caller must not call Open again.
func (l *Layer) Open(buffer, record []byte) ([]byte, error) {
	kind, content, err := l.decrypt(buffer[:0], record)
	switch {
	case err != nil:
		return nil, err
	case kind == typeHandshake:
		return nil, l.readMessages(content)
	case l.messageSize > 0 || l.skip > 0: // RFC 8446, section 5.1: nothing may interrupt a handshake message
		return nil, reject(unexpectedMessage)
	case kind == typeAlert:
		return nil, l.readAlert(content)
	case kind != typeData:
		return nil, reject(unexpectedMessage)
	case len(content) == 0:
		return nil, l.countUseless()
	}
	l.useless = 0
	return content, nil
}

// decrypt authenticates a record. The sequence number advances only if the record is authentic.
func (l *Layer) decrypt(dst, record []byte) (kind byte, content []byte, err error) {
	kind, body, explicit := record[0], record[HeaderSize:], l.suite.explicitNonce()
	if l.suite.tls13 && kind != typeData {
		return 0, nil, reject(unexpectedMessage)
	}
	if len(body) < explicit+tagSize {
		return 0, nil, reject(badRecordMAC)
	}
	aead, additional := l.in.cipher(l.suite), record[:HeaderSize]
	l.in.nonce(&l.nonce)
	if !l.suite.tls13 {
		copy(l.nonce[nonceSize-explicit:], body[:explicit])
		body = body[explicit:]
		additional = l.additional12(l.in.sequence, kind, len(body)-tagSize)
	}
	if content, err = aead.Open(dst, l.nonce[:], body, additional); err != nil {
		return 0, nil, reject(badRecordMAC)
	}
	l.in.sequence++
	switch {
	case len(content) > MaxPlaintext+l.Tailroom()-tagSize:
		return 0, nil, reject(recordOverflow)
	case l.suite.tls13:
		return unpad(content)
	}
	return kind, content, nil
}

// unpad removes the padding from a TLSInnerPlaintext, and returns its type and content (RFC 8446, section 5.2).
func unpad(inner []byte) (kind byte, content []byte, err error) {
	for i := len(inner) - 1; i >= 0; i-- {
		if inner[i] != 0 {
			return inner[i], inner[:i], nil
		}
	}
	return 0, nil, reject(unexpectedMessage)
}

func (l *Layer) readAlert(alert []byte) error {
	if len(alert) != 2 {
		return reject(unexpectedMessage)
	}
	switch level, description := alert[0], alert[1]; {
	case description == closeNotify:
		return io.EOF
	case l.suite.tls13 && description == userCanceled, !l.suite.tls13 && level == levelWarning:
		return l.countUseless() // ignore the alert; for example, Java sends user_canceled before close_notify
	case l.suite.tls13, level == levelFatal:
		return &net.OpError{Op: remoteOp, Err: tls.AlertError(description)}
	}
	return reject(unexpectedMessage)
}

func (l *Layer) countUseless() error {
	if l.useless == maxUseless {
		return reject(unexpectedMessage)
	}
	l.useless++
	return nil
}
