// Package syslog sends lines to a syslog server. Unlike log/syslog it has timeouts, sends many lines with one write, and
// reports how many are lost.
//
// A Sender is not for concurrent use. Start at Parse and Sender.Send.
package syslog

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Server is the address of a syslog server. The zero value means no server.
type Server struct{ Network, Address string }

// Parse reads "syslog", "unix:PATH", "udp://HOST:PORT" or "tcp://HOST:PORT". It returns the zero Server for other texts.
func Parse(text string) (Server, error) {
	network, path, _ := strings.Cut(text, ":")
	switch {
	case text == "syslog":
		return Server{"unix", "/dev/log"}, nil
	case network == "unix" && (!strings.HasPrefix(path, "/") || len(path) > 107):
		return Server{}, errors.New("a socket path must be absolute and at most 107 bytes long")
	case network == "unix":
		return Server{network, path}, nil
	case network != "udp" && network != "tcp":
		return Server{}, nil
	}
	if u, err := url.Parse(text); err == nil && u.Hostname() != "" && text == network+"://"+u.Host {
		port := cmp.Or(u.Port(), "514")
		if n, err := strconv.ParseUint(port, 10, 16); err == nil && n > 0 && (u.Host[0] == '[' || strings.Count(u.Host, ":") < 2) {
			return Server{network, net.JoinHostPort(u.Hostname(), port)}, nil
		}
	}
	return Server{}, fmt.Errorf("%q is not the address of a syslog server", text)
}

// Options holds the server's address and the header fields that every message carries.
type Options struct {
	Server
	Facility string // user, daemon, or local0 to local7
	Host     string // name of the sender
}

// priority returns a message's PRI value, which combines the facility and the severity (RFC 5424, section 6.2.1). The
// severity is always "informational".
func (o *Options) priority() int {
	code := 1
	if digit, ok := strings.CutPrefix(o.Facility, "local"); ok {
		code = 16 + int(digit[0]-'0')
	} else if o.Facility == "daemon" {
		code = 3
	}
	return code*8 + 6
}

// header returns the beginning of a message. On a Unix socket it uses the old syslog(3) format, because journald and
// rsyslog understand no other format there.
func (o *Options) header(now time.Time) []byte {
	if o.Network == "unix" {
		return fmt.Appendf(nil, "<%d>%s lbd[%d]: ", o.priority(), now.Format(time.Stamp), os.Getpid())
	}
	return fmt.Appendf(nil, "<%d>1 %s %s lbd %d access - ", o.priority(), now.UTC().Format("2006-01-02T15:04:05.000Z"), o.Host, os.Getpid())
}

const (
	timeout = 5 * time.Second // limit for connecting, and for writing the lines of one call
	pause   = time.Second     // after a failure, all lines are dropped for this long
)

// Sender holds the connection to a server. It connects only when it has lines to send.
type Sender struct {
	Options

	conn     net.Conn
	isStream bool
	failure  error // error of the last attempt
	failedAt time.Time
	framed   []byte
}

// Send sends each line as one message. All lines end in a newline. It returns how many it could not send, and why.
func (s *Sender) Send(lines []byte) (lost int, err error) {
	if s.failure == nil || time.Since(s.failedAt) >= pause {
		reused := s.conn != nil
		lines, s.failure = s.attempt(lines)
		if s.failure != nil && reused && !errors.Is(s.failure, os.ErrDeadlineExceeded) {
			lines, s.failure = s.attempt(lines) // retry on a new connection, as the server may have restarted
		}
		s.failedAt = time.Now()
	}
	return bytes.Count(lines, []byte("\n")), s.failure
}

// attempt tries once to send the lines, and returns those that were not sent completely.
func (s *Sender) attempt(lines []byte) (rest []byte, err error) {
	if s.conn != nil && s.isStream && s.isClosedByServer() {
		s.Close()
	}
	if s.conn == nil {
		if err := s.connect(); err != nil {
			return lines, err
		}
	}
	now := time.Now()
	header := s.header(now)
	for err = s.conn.SetWriteDeadline(now.Add(timeout)); err == nil && len(lines) > 0; {
		lines, err = s.write(header, lines)
	}
	if err != nil {
		s.Close() // a line may be half written, so the next one needs a new connection
	}
	return lines, err
}

const (
	streamPiece = 64 << 10 // on a stream, messages are batched until the batch reaches this many bytes
	maxDatagram = 65000    // bytes; UDP has room for no more, so longer messages are truncated
)

// write sends the first line as a datagram, or several lines on a stream. On a stream, a newline ends each message (RFC
// 6587, section 3.4.2), which all servers accept by default.
func (s *Sender) write(header, lines []byte) (rest []byte, err error) {
	s.framed = s.framed[:0]
	for line := range bytes.Lines(lines) {
		s.framed = append(append(s.framed, header...), line...)
		if !s.isStream {
			if _, err := s.conn.Write(s.framed[:min(len(s.framed)-1, maxDatagram)]); err != nil {
				return lines, err
			}
			return lines[len(line):], nil
		}
		if len(s.framed) >= streamPiece {
			break
		}
	}
	n, err := s.conn.Write(s.framed)
	for range bytes.Count(s.framed[:n], []byte("\n")) {
		_, lines, _ = bytes.Cut(lines, []byte("\n"))
	}
	return lines, err
}

func (s *Sender) connect() (err error) {
	if s.Network == "unix" {
		s.isStream = false
		s.conn, err = net.DialTimeout("unixgram", s.Address, timeout)
		if !errors.Is(err, syscall.EPROTOTYPE) {
			return err
		}
	}
	s.isStream = s.Network != "udp"
	s.conn, err = net.DialTimeout(s.Network, s.Address, timeout)
	return err
}

// isClosedByServer reports whether the server has closed the stream. This must be checked before writing, because the
// first write to a closed stream appears to succeed, and its lines are lost.
func (s *Sender) isClosedByServer() (closed bool) {
	raw, err := s.conn.(syscall.Conn).SyscallConn()
	if err != nil {
		return true
	}
	err = raw.Control(func(fd uintptr) {
		n, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
		closed = err == nil && n == 0 || err != nil && err != syscall.EAGAIN
	})
	return closed || err != nil
}

// Close closes the connection, if there is one.
func (s *Sender) Close() {
	if s.conn != nil {
		s.conn.Close()
		s.conn = nil
	}
}
