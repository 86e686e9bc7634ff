// Package database checks MySQL, PostgreSQL and Redis in their own protocols. An open port does not show that a
// database accepts queries, or whether it is the primary and so may receive writes.
//
// Each check authenticates on an open connection, queries the role of the server if necessary, and ends the
// session as a client would. The caller sets the deadline. A check reads at most maxInput bytes. Its results
// contain error codes, but never the server's error text, which might echo a password.
//
// Package health dials the backend and calls the check of its kind (probeDatabase).
package database

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
)

// StartTLS performs the TLS handshake on a check's connection. It is nil if the check does not use TLS.
type StartTLS func() (net.Conn, error)

// ErrRole reports a working server in the wrong role, such as a replica when the check requires a primary.
var ErrRole = errors.New("wrong role")

// AskRole is a role that every server passes, like `any`. But the check asks for the role, and its detail is ReadOnly if
// the server says that it is a replica.
const AskRole config.DatabaseRole = "ask"

// ReadOnly is the detail of a check with AskRole that has found a replica.
const ReadOnly = "accepts clients, but is read-only"

// FullError reports a server that works, but is at a limit and rejects further clients.
type FullError struct{ error }

var errNoTLS = errors.New("the server does not support TLS")

// maxInput is the most bytes that a check reads. The count starts again after the TLS handshake.
const maxInput = 64 << 10

// session is the connection of a check.
type session struct {
	conn      net.Conn
	in        *bufio.Reader
	malformed error // returned for input that violates the protocol
}

func newSession(conn net.Conn, protocol string) session {
	return session{conn, limited(conn), fmt.Errorf("the response does not follow the %s protocol", protocol)}
}

func limited(conn net.Conn) *bufio.Reader { return bufio.NewReader(io.LimitReader(conn, maxInput)) }

// secure switches the session to TLS. It discards any plaintext that is still buffered, because an attacker could have
// injected it before the handshake.
func (s *session) secure(start StartTLS) error {
	conn, err := start()
	if err == nil {
		s.conn, s.in = conn, limited(conn)
	}
	return err
}

func (s *session) write(p []byte) error {
	_, err := s.conn.Write(p)
	return err
}

// read returns the next n bytes. It checks n, because the value comes from the server.
func (s *session) read(n int) ([]byte, error) {
	if n < 0 || n > maxInput {
		return nil, s.malformed
	}
	p := make([]byte, n)
	_, err := io.ReadFull(s.in, p)
	return p, err
}

// compareRole is the last step of a check, after the login. It verifies that the server has the wanted role, and calls
// isPrimary only if the role matters.
func compareRole(want config.DatabaseRole, isPrimary func() (bool, error)) (detail string, err error) {
	if want == AskRole {
		if primary, err := isPrimary(); err == nil && !primary { // the user may lack the right to ask
			return ReadOnly, nil
		}
	}
	if want != config.Primary && want != config.Replica {
		return "accepts clients", nil
	}
	primary, err := isPrimary()
	if err != nil {
		return "", err
	}
	role := config.Replica
	if primary {
		role = config.Primary
	}
	if role != want {
		return "", fmt.Errorf("%w: %s, expected %s", ErrRole, role, want)
	}
	return string(role), nil
}

// serverError describes an error code of a server. If the code is listed in the argument `full`, the result is a
// FullError.
func serverError[Code comparable](code Code, meanings map[Code]string, full ...Code) error {
	err := fmt.Errorf("error %v", code)
	if meaning := meanings[code]; meaning != "" {
		err = fmt.Errorf("%w: %s", err, meaning)
	}
	if slices.Contains(full, code) {
		return FullError{err}
	}
	return err
}
