package database

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
)

// MySQL checks a MySQL or MariaDB server.
//
// These servers block a host after max_connect_errors incomplete handshakes. A handshake that ends with a rejected
// password does not count as incomplete. So the check goes through with the handshake even if it knows that the login
// will fail.
func MySQL(conn net.Conn, c *config.MySQLCheck, startTLS StartTLS) (detail string, err error) {
	m := mysql{session: newSession(conn, "MySQL")}
	if err := m.logIn(c, startTLS); err != nil {
		return "", err
	}
	defer m.quit()
	return compareRole(c.Role, m.isPrimary)
}

type mysql struct {
	session
	sequence  byte // sequence number of the next packet
	encrypted bool
}

// Capabilities of the handshake.
const (
	clientSSL  = 1 << 11
	protocol41 = 1 << 9
	// The three unnamed bits are LONG_PASSWORD, SECURE_CONNECTION and PLUGIN_AUTH.
	capabilities = 1 | protocol41 | 1<<15 | 1<<19
)

// Packet types, given by a packet's first byte.
const (
	packetOK       = 0x00
	packetMoreData = 0x01
	packetEOF      = 0xfe // during the handshake: switch to another plugin
	packetError    = 0xff
	commandQuit    = 0x01
	commandQuery   = 0x03
)

const (
	nativePassword = "mysql_native_password"
	cachingSHA2    = "caching_sha2_password"
	nonceSize      = 20
)

// challenge is the authentication that a server requests.
type challenge struct {
	plugin string
	nonce  []byte
}

func (m *mysql) logIn(c *config.MySQLCheck, startTLS StartTLS) error {
	offered, ch, err := m.greeting()
	if err != nil {
		return err
	}
	switch {
	case startTLS == nil:
	case offered&clientSSL == 0:
		// The server offers no TLS, so the password must not be sent. Complete the handshake with an empty password,
		// because the server blocks hosts that leave too many handshakes incomplete.
		if m.authenticate(c.User, "", ch) == nil {
			m.quit()
		}
		return errNoTLS
	default:
		m.encrypted = true
		if err := m.send(m.responseHead()); err != nil {
			return err
		}
		if err := m.secure(startTLS); err != nil {
			return err
		}
	}
	return m.authenticate(c.User, c.Password, ch)
}

// greeting reads a HandshakeV10 packet.
func (m *mysql) greeting() (offered uint16, ch challenge, err error) {
	p, err := m.receive()
	if err != nil {
		return 0, ch, err
	}
	// After the version: connection ID (4 bytes), nonce (8), filler (1), capabilities (2), other fields (16), nonce (12), 0, plugin.
	_, rest, _ := bytes.Cut(p, []byte{0})
	if p[0] != 10 || len(rest) < 44 {
		return 0, ch, m.malformed
	}
	ch = challenge{nativePassword, slices.Concat(rest[4:12], rest[31:43])}
	if bytes.HasPrefix(rest[44:], []byte(cachingSHA2)) {
		ch.plugin = cachingSHA2
	}
	return binary.LittleEndian.Uint16(rest[13:]), ch, nil
}

// responseHead returns the first 32 bytes of a HandshakeResponse41 packet. Sent on their own, these bytes form an
// SSLRequest packet.
func (m *mysql) responseHead() []byte {
	const utf8mb4 = 45
	head, flags := make([]byte, 32), uint32(capabilities)
	if m.encrypted {
		flags |= clientSSL
	}
	binary.LittleEndian.PutUint32(head, flags)
	binary.LittleEndian.PutUint32(head[4:], maxInput)
	head[8] = utf8mb4
	return head
}

var errPlugin = errors.New("the user needs a plugin other than " + nativePassword + " and " + cachingSHA2 + ", or does not exist")

// authenticate responds to the server until it accepts or rejects the user.
func (m *mysql) authenticate(user, password string, ch challenge) error {
	const cached, notCached, requestKey = "\x01\x03", "\x01\x04", 2 // messages of caching_sha2_password
	proof := ch.proof(password)
	err := m.send(fmt.Appendf(m.responseHead(), "%s\x00%c%s%s\x00", user, len(proof), proof, ch.plugin))
	for err == nil {
		var p []byte
		p, err = m.receive()
		switch {
		case err != nil && ch.plugin != nativePassword && ch.plugin != cachingSHA2:
			return fmt.Errorf("%w: %w", errPlugin, err)
		case err != nil, p[0] == packetOK:
			return err
		case p[0] == packetEOF:
			plugin, nonce, _ := bytes.Cut(p[1:], []byte{0})
			ch = challenge{string(plugin), nonce[:min(len(nonce), nonceSize)]}
			err = m.send(ch.proof(password))
		case ch.plugin != cachingSHA2 || len(ch.nonce) != nonceSize:
			err = m.send(nil)
		case string(p) == cached: // OK follows
		case string(p) == notCached && m.encrypted:
			err = m.send([]byte(password + "\x00"))
		case string(p) == notCached:
			err = m.send([]byte{requestKey})
		case p[0] == packetMoreData:
			err = m.sendEncrypted(password, ch.nonce, p[1:])
		default:
			err = m.malformed
		}
	}
	return err
}

// proof returns the response to a challenge. If the server asks for an unsupported authentication plugin, proof returns
// a dummy response, which the server will reject.
func (ch challenge) proof(password string) []byte {
	switch {
	case ch.plugin == "client_ed25519":
		// This plugin is not supported, but the dummy signature must have the right size. Otherwise the server would
		// count an incomplete handshake.
		return make([]byte, 64)
	case password == "":
	case ch.plugin == nativePassword:
		once := sha1.Sum([]byte(password))
		twice := sha1.Sum(once[:])
		mask := sha1.Sum(slices.Concat(ch.nonce, twice[:]))
		return xor(once[:], mask[:])
	case ch.plugin == cachingSHA2:
		once := sha256.Sum256([]byte(password))
		twice := sha256.Sum256(once[:])
		mask := sha256.Sum256(slices.Concat(twice[:], ch.nonce))
		return xor(once[:], mask[:])
	}
	return nil
}

// xor combines p with a mask, which it repeats as necessary.
func xor(p, mask []byte) []byte {
	out := make([]byte, len(p))
	subtle.XORBytes(out, p, bytes.Repeat(mask, len(p)/len(mask)+1))
	return out
}

// maxKeyBits limits the size of the server's public key, and so the CPU time that sendEncrypted can take.
const maxKeyBits = 8192

// sendEncrypted sends the password, encrypted with the server's public key.
func (m *mysql) sendEncrypted(password string, nonce, keyPEM []byte) error {
	block, _ := pem.Decode(keyPEM)
	if block == nil {
		return m.malformed
	}
	parsed, _ := x509.ParsePKIXPublicKey(block.Bytes) // nil after an error
	key, ok := parsed.(*rsa.PublicKey)
	if !ok || key.N.BitLen() > maxKeyBits {
		return m.malformed
	}
	sealed, err := rsa.EncryptOAEP(sha1.New(), rand.Reader, key, xor([]byte(password+"\x00"), nonce), nil)
	if err != nil {
		return fmt.Errorf("encrypt the password: %w", err)
	}
	return m.send(sealed)
}

// isPrimary reports whether the server accepts writes.
func (m *mysql) isPrimary() (bool, error) {
	m.sequence = 0
	if err := m.send(append([]byte{commandQuery}, "SELECT @@global.read_only"...)); err != nil {
		return false, err
	}
	var packets [5][]byte // number of columns, column, EOF, row, EOF
	for i := range packets {
		var err error
		packets[i], err = m.receive()
		if err != nil {
			return false, err
		}
	}
	if packets[4][0] != packetEOF {
		return false, m.malformed
	}
	value := string(packets[3][1:])
	return value == "0" || value == "OFF", nil
}

// quit ends the session. Without it, the server would log an aborted connection.
func (m *mysql) quit() {
	m.sequence = 0
	_ = m.send([]byte{commandQuit}) // an error cannot change the check's result any more
}

func (m *mysql) send(p []byte) error {
	head := binary.LittleEndian.AppendUint32(nil, uint32(len(p))|uint32(m.sequence)<<24)
	m.sequence++
	return m.write(append(head, p...))
}

var mysqlErrors = map[uint16]string{
	1040: "too many connections",
	1045: "wrong user or password, or the server requires TLS",
	1047: "the server is not ready for queries",
	1053: "the server is shutting down",
	1129: "the server has blocked this node; run mysqladmin flush-hosts there",
	1130: "no user may connect from this node",
	1203: "the user has too many connections",
	1226: "the user has reached a resource limit",
	1698: "the user cannot authenticate with a password",
	3159: "the server requires TLS",
}

// receive returns the next packet, which is never empty. If the server sent an error packet, receive returns that
// error.
func (m *mysql) receive() ([]byte, error) {
	head, err := m.read(4)
	if err != nil {
		return nil, err
	}
	m.sequence = head[3] + 1
	p, err := m.read(int(binary.LittleEndian.Uint32(head) & 0xffffff))
	switch {
	case err != nil:
		return nil, err
	case len(p) == 0, p[0] == packetError && len(p) < 3:
		return nil, m.malformed
	case p[0] == packetError:
		return nil, serverError(binary.LittleEndian.Uint16(p[1:]), mysqlErrors, 1040, 1203, 1226)
	}
	return p, nil
}
