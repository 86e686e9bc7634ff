package database

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
)

// Redis checks a Redis or Valkey server, using the RESP2 protocol.
func Redis(conn net.Conn, c *config.RedisCheck) (detail string, err error) {
	r := redis{session: newSession(conn, "Redis")}
	if c.Password != "" {
		words := []string{"AUTH", c.Password}
		if c.User != "" {
			words = []string{"AUTH", c.User, c.Password}
		}
		if _, err := r.call(words...); err != nil {
			return "", err
		}
	}
	reply, err := r.call("PING")
	if err != nil {
		return "", err
	}
	if reply != "PONG" {
		return "", r.malformed
	}
	detail, err = compareRole(c.Role, r.isPrimary)
	if err == nil && r.awaitsFirstCopy {
		return "", errors.New("the replica has not received its first copy of the data")
	}
	return detail, err
}

type redis struct {
	session
	awaitsFirstCopy bool // set by isPrimary
}

func (r *redis) isPrimary() (bool, error) {
	info, err := r.call("INFO", "replication")
	primary := strings.Contains(info, "\nrole:master\r")
	if err == nil && !primary && !strings.Contains(info, "\nrole:slave\r") {
		err = errors.New("INFO reports no role")
	}
	// -1 means that the link has never been up. A replica that has only lost its primary still has data to serve.
	r.awaitsFirstCopy = strings.Contains(info, "\nmaster_link_down_since_seconds:-1\r")
	return primary, err
}

var redisErrors = map[string]string{
	"NOAUTH":     "the server requires a password",
	"WRONGPASS":  "wrong user or password",
	"NOPERM":     "the user may not run this command",
	"LOADING":    "the server is loading its data",
	"BUSY":       "a script blocks the server",
	"MASTERDOWN": "the replica has lost its primary",
	"MISCONF":    "the server cannot save its data",
	"DENIED":     "the server is in protected mode",
}

// call sends a command whose reply is a simple string or a bulk string.
func (r *redis) call(words ...string) (string, error) {
	command := fmt.Appendf(nil, "*%d\r\n", len(words))
	for _, w := range words {
		command = fmt.Appendf(command, "$%d\r\n%s\r\n", len(w), w)
	}
	if err := r.write(command); err != nil {
		return "", err
	}
	line, err := r.in.ReadBytes('\n')
	if err != nil {
		return "", err
	}
	switch rest := string(bytes.TrimSpace(line[1:])); line[0] {
	case '+':
		return rest, nil
	case '-':
		// Match the text, because Redis has no separate error code for its connection limit.
		if strings.HasPrefix(rest, "ERR max number of clients") {
			return "", FullError{errors.New("too many connections")}
		}
		code, _, _ := strings.Cut(rest, " ")
		if redisErrors[code] == "" {
			code = "ERR"
		}
		return "", fmt.Errorf("%s: %w", words[0], serverError(code, redisErrors, "BUSY"))
	case '$':
		if n, err := strconv.ParseUint(rest, 10, 16); err == nil {
			text, err := r.read(int(n) + len("\r\n"))
			return string(text), err
		}
	}
	return "", r.malformed
}
