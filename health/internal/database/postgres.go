package database

import (
	"bytes"
	"crypto/hmac"
	"crypto/md5"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
)

// Postgres checks a PostgreSQL server, using protocol version 3.0.
//
// The check can work without a password, as long as it does not require a primary or a replica. It then passes as soon
// as the server asks for a password. A server that is starting or stopping would have sent an error before that point. A full
// one may not, because it checks the slots that it reserves for superusers only after the password.
func Postgres(conn net.Conn, c *config.PostgresCheck, startTLS StartTLS) (detail string, err error) {
	p := postgres{newSession(conn, "PostgreSQL")}
	if startTLS != nil {
		if err := p.requestTLS(startTLS); err != nil {
			return "", err
		}
	}
	switch err := p.logIn(c); {
	case err == errNoPassword && c.Role != config.Primary && c.Role != config.Replica:
		return "requests a password", nil
	case err != nil:
		return "", err
	}
	defer p.terminate()
	if c.Role != config.Primary && c.Role != config.Replica {
		// Run a query even though the role does not matter. A pooler such as PgBouncer completes the login by itself,
		// so only a query shows that the database works.
		if _, err := p.query("SELECT 1"); err != nil {
			return "", err
		}
	}
	return compareRole(c.Role, p.isPrimary)
}

type postgres struct{ session }

// The codes of Authentication messages.
const (
	authOK           = 0
	authCleartext    = 3
	authMD5          = 5
	authSASL         = 10
	authSASLContinue = 11
	authSASLFinal    = 12
)

var errNoPassword = errors.New("the server requires a password")

func (p *postgres) requestTLS(start StartTLS) error {
	const sslRequest = "\x04\xd2\x16\x2f"
	if err := p.send("", sslRequest); err != nil {
		return err
	}
	reply, err := p.read(1)
	switch {
	case err != nil:
		return err
	case reply[0] == 'N':
		return errNoTLS
	case reply[0] != 'S':
		return p.malformed
	}
	return p.secure(start)
}

// logIn returns when the server is ready for a query.
func (p *postgres) logIn(c *config.PostgresCheck) error {
	const version = "\x00\x03\x00\x00"
	err := p.send("", version+"user\x00"+c.User+"\x00database\x00"+c.Database+"\x00application_name\x00lbd-check\x00\x00")
	if err != nil {
		return err
	}
	code, data, err := p.authentication()
	switch {
	case err != nil, code == authOK:
	case c.Password == "":
		err = errNoPassword
	case code == authCleartext:
		err = p.send("p", c.Password+"\x00")
	case code == authMD5:
		err = p.send("p", fmt.Sprintf("md5%x\x00", md5.Sum(fmt.Appendf(nil, "%x%s", md5.Sum([]byte(c.Password+c.User)), data))))
	case code == authSASL:
		err = p.scram(c.Password)
	default:
		err = fmt.Errorf("the server requests authentication method %d; checks support scram-sha-256, md5, password and trust", code)
	}
	if err == nil {
		_, err = p.awaitReady()
	}
	return err
}

// authentication reads an Authentication message.
func (p *postgres) authentication() (code uint32, data string, err error) {
	kind, body, err := p.receive()
	if err != nil {
		return 0, "", err
	}
	if kind != 'R' || len(body) < 4 {
		return 0, "", p.malformed
	}
	return binary.BigEndian.Uint32(body), string(body[4:]), nil
}

// maxIterations bounds the CPU time that a server can demand for a probe. PostgreSQL asks for 4096 SCRAM iterations by
// default.
const maxIterations = 100_000

var serverFirst = regexp.MustCompile(`^r=([^,]+),s=([^,]+),i=(\d+)`)

// scram performs SCRAM-SHA-256 (RFC 5802 and 7677) without channel binding.
func (p *postgres) scram(password string) error {
	nonce := rand.Text()
	first := "n=,r=" + nonce
	if err := p.send("p", "SCRAM-SHA-256\x00"+string(binary.BigEndian.AppendUint32(nil, uint32(3+len(first))))+"n,,"+first); err != nil {
		return err
	}
	code, challenge, err := p.authentication()
	if err != nil {
		return err
	}
	m := serverFirst.FindStringSubmatch(challenge)
	if code != authSASLContinue || m == nil || !strings.HasPrefix(m[1], nonce) {
		return p.malformed
	}
	salted, err := saltPassword(password, m[2], m[3])
	if err != nil {
		return err
	}
	final := "c=biws,r=" + m[1]
	transcript, clientKey := first+","+challenge+","+final, mac(salted, "Client Key")
	storedKey := sha256.Sum256(clientKey)
	if err := p.send("p", final+",p="+base64.StdEncoding.EncodeToString(xor(clientKey, mac(storedKey[:], transcript)))); err != nil {
		return err
	}
	code, signature, err := p.authentication()
	want := "v=" + base64.StdEncoding.EncodeToString(mac(mac(salted, "Server Key"), transcript))
	if err == nil && (code != authSASLFinal || !hmac.Equal([]byte(signature), []byte(want))) {
		return errors.New("the server did not prove that it knows the password")
	}
	return err
}

func saltPassword(password, salt64, iterations string) ([]byte, error) {
	salt, err := base64.StdEncoding.DecodeString(salt64)
	if err != nil {
		return nil, fmt.Errorf("read the salt: %w", err)
	}
	n, err := strconv.Atoi(iterations)
	if err != nil || n > maxIterations {
		return nil, fmt.Errorf("the password has more than %d iterations; set it again with fewer scram_iterations", maxIterations)
	}
	return pbkdf2.Key(sha256.New, password, salt, n, sha256.Size)
}

func mac(key []byte, text string) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(text))
	return h.Sum(nil)
}

// query returns the last row of the result.
func (p *postgres) query(text string) (row string, err error) {
	if err := p.send("Q", text+"\x00"); err != nil {
		return "", err
	}
	return p.awaitReady()
}

func (p *postgres) isPrimary() (bool, error) {
	const oneByte = "\x00\x01\x00\x00\x00\x01" // one column with one byte
	row, err := p.query("SELECT pg_catalog.pg_is_in_recovery()")
	if err == nil && row != oneByte+"f" && row != oneByte+"t" {
		err = p.malformed
	}
	return row == oneByte+"f", err
}

// awaitReady reads up to ReadyForQuery, and returns the last DataRow before it.
func (p *postgres) awaitReady() (row string, err error) {
	for {
		kind, body, err := p.receive()
		if err != nil || kind == 'Z' {
			return row, err
		}
		if kind == 'D' {
			row = string(body)
		}
	}
}

func (p *postgres) terminate() {
	_ = p.send("X", "") // an error cannot change the check's result any more
}

// send writes a message. The startup messages before authentication have an empty kind.
func (p *postgres) send(kind, body string) error {
	return p.write(append(binary.BigEndian.AppendUint32([]byte(kind), uint32(4+len(body))), body...))
}

var postgresErrors = map[string]string{
	"08P01": "a protocol error, or PgBouncer rejects the login or cannot reach its database",
	"28000": "the user does not exist, or pg_hba.conf rejects this node",
	"28P01": "wrong user or password",
	"3D000": "the database does not exist",
	"42501": "the user lacks a privilege",
	"53300": "too many connections",
	"57P01": "the server is shutting down",
	"57P03": "the server is starting, recovering or shutting down",
}

var sqlState = regexp.MustCompile(`^C[0-9A-Z]{5}$`)

// receive returns the next message. If the server sent an error message, receive returns that error.
func (p *postgres) receive() (kind byte, body []byte, err error) {
	head, err := p.read(5)
	if err != nil {
		return 0, nil, err
	}
	body, err = p.read(int(binary.BigEndian.Uint32(head[1:])) - 4)
	if err != nil || head[0] != 'E' {
		return head[0], body, err
	}
	// Match the text, because PgBouncer gives all its errors the same code.
	if bytes.Contains(body, []byte("\x00Mno more connections allowed")) {
		return 0, nil, FullError{errors.New("too many connections to PgBouncer")}
	}
	for field := range bytes.SplitSeq(body, []byte{0}) {
		if sqlState.Match(field) {
			return 0, nil, serverError(string(field[1:]), postgresErrors, "53300")
		}
	}
	return 0, nil, p.malformed
}
