package tlsconn

import (
	"crypto/tls"
	"errors"
	"net"
)

// In TLS 1.3, OpenSSL rejects a server's certificate with an unencrypted alert. crypto/tls tries to decrypt that
// record, and reports "bad record MAC". So Wire keeps the last bytes of a
// handshake, to recover the real alert.

const (
	alertRecord = 21
	fatalAlert  = 2
	alertLength = recordPrefix + 2 // the length of an unencrypted alert record

	badRecordMAC tls.AlertError = 20
)

// noteRead appends the bytes that the handshake has read to lastRead.
func (w *Wire) noteRead(p []byte) {
	p = p[max(0, len(p)-alertLength):]
	copy(w.lastRead[copy(w.lastRead[:], w.lastRead[len(p):]):], p)
}

// trueCause returns the real cause of a handshake error. The result wraps a tls.AlertError if the peer sent an alert.
func (w *Wire) trueCause(err error) error {
	e, ok := errors.AsType[*net.OpError](err)
	if !ok || e.Err == nil {
		return err
	}
	last := w.lastRead
	if e.Op == "local error" && e.Err.Error() == badRecordMAC.Error() &&
		last[0] == alertRecord && last[3] == 0 && last[4] == 2 && last[5] == fatalAlert {
		return RemoteAlert(last[6])
	}
	for code := 0; e.Op == "remote error" && code < 256; code++ {
		if tls.AlertError(code).Error() == e.Err.Error() { // compare the texts, because e.Err's type is not exported
			return RemoteAlert(uint8(code))
		}
	}
	return err
}

// RemoteAlert returns the error for an alert from the peer.
func RemoteAlert(code uint8) error {
	return &net.OpError{Op: "remote error", Err: tls.AlertError(code)}
}

// NoteServerName records the name in a ClientHello, because crypto/tls reports the name only after accepting the
// version and the cipher. Call it before Admit, while the handshake is certain to run on the loop.
func (w *Wire) NoteServerName(name string) { w.serverName = name }

// NoteCause records why the handshake is about to fail. The cause replaces the error from crypto/tls. Call NoteCause only
// from a callback of the handshake.
func (w *Wire) NoteCause(err error) { w.rejected = err }

// RequestedName returns the server name of a client whose handshake has failed, or "".
func (c *Conn) RequestedName() string {
	if c.Wire == nil {
		return c.State().ServerName
	}
	return c.Wire.serverName
}
