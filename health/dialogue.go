package health

import (
	"bytes"
	"fmt"
	"io"
	"net"

	"github.com/cirque-lb/lb/health/internal/database"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

// steps returns the dialogue of a tcp check. The dialogue is empty if the check only connects.
func (t Target) steps() []config.CheckStep {
	if c := t.Check; c.Send != "" || c.Receive != "" {
		return []config.CheckStep{{Send: c.Send, Receive: c.Receive}}
	}
	return t.Check.Steps
}

// probeSteps performs the dialogue of a check. The result quotes neither the check's data nor the backend's response,
// because either may contain a password and all users of the host can read results.
func probeSteps(conn net.Conn, t Target) (detail string, err error) {
	detail = "sent"
	var unread []byte
	for i, step := range t.steps() {
		send, want := step.Bytes()
		if len(send) > 0 {
			if _, err = conn.Write(send); err != nil {
				err = describeError("send", err, t.Check.Timeout)
			}
		}
		if err == nil && len(want) > 0 {
			detail = "received what the check expects"
			unread, err = t.readPast(conn, unread, want, len(send) > 0)
		}
		if err != nil && len(t.Check.Steps) > 0 {
			err = fmt.Errorf("step %d: %w", i+1, err)
		}
		if err != nil {
			return "", err
		}
	}
	return detail, nil
}

// readPast reads from conn until it finds the bytes in `want`, and returns the input that follows them. The search
// starts with `in`, which holds input left over from the previous step.
//
// The flag `sent` means that the current step has sent a message. It affects only the error: if nothing new arrives in
// time, readPast then reports a timeout instead of a wrong response.
func (t Target) readPast(conn io.Reader, in, want []byte, sent bool) (rest []byte, err error) {
	earlier := 0
	if sent {
		earlier = len(in)
	}
	for {
		if _, rest, found := bytes.Cut(in, want); found {
			return rest, nil
		}
		if len(in) >= maxBody {
			break
		}
		if in, err = readMore(conn, in); err != nil && (len(in) == 0 || len(in) == earlier && isTimeout(err)) {
			return nil, describeError("receive", err, t.Check.Timeout)
		} else if err != nil {
			break
		}
	}
	return nil, refusedError{fmt.Errorf("received %d bytes without the text that the check expects", len(in)), api.Declined}
}

// probeDatabase authenticates to a database.
func probeDatabase(conn net.Conn, t Target) (detail string, err error) {
	var secure net.Conn
	var startTLS database.StartTLS
	if t.usesTLS() {
		startTLS = func() (_ net.Conn, err error) {
			secure, err = t.handshake(conn)
			return secure, err
		}
	}
	name := "redis"
	switch c := t.Check; {
	case c.MySQL != nil:
		check := *c.MySQL
		name, check.Role = "mysql", t.role()
		detail, err = database.MySQL(conn, &check, startTLS)
	case c.Postgres != nil:
		check := *c.Postgres
		name, check.Role = "postgres", t.role()
		detail, err = database.Postgres(conn, &check, startTLS)
	default:
		check := *c.Redis
		check.Role = t.role()
		detail, err = database.Redis(conn, &check)
	}
	if secure != nil {
		defer secure.Close() // send close_notify, or PostgreSQL logs the disconnection
	}
	if err != nil {
		return "", describeError(name, err, t.Check.Timeout)
	}
	// Check the certificate's expiry only after the login. Giving up before the login would leave the handshake
	// incomplete, and MySQL blocks hosts that do that too often.
	if err := checkExpiry(secure, t.Check.Certificate); err != nil {
		return "", err
	}
	return detail, nil
}

// asksRole reports whether the target is a database with `balance: first` whose check accepts any role. The role still
// decides whether it keeps the pool's clients.
func (t Target) asksRole() bool { return t.ByRole && t.Check.IsDatabase() && t.Check.Role() == "" }

func (t Target) role() config.DatabaseRole {
	if t.asksRole() {
		return database.AskRole
	}
	return t.Check.Role()
}
