package database

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

// script is a server that sends its bytes one at a time, and records those of the check.
type script struct {
	net.Conn
	replies io.Reader
	got     bytes.Buffer
}

func (s *script) Read(p []byte) (int, error)  { return s.replies.Read(p[:1]) }
func (s *script) Write(p []byte) (int, error) { return s.got.Write(p) }

func packet(sequence byte, body string) string {
	return string(binary.LittleEndian.AppendUint32(nil, uint32(len(body))|uint32(sequence)<<24)) + body
}

func message(kind, body string) string {
	return string(binary.BigEndian.AppendUint32([]byte(kind), uint32(4+len(body)))) + body
}

type check func(net.Conn) (string, error)

func mysqlCheck(role config.DatabaseRole, tls bool) check {
	return func(c net.Conn) (string, error) {
		var start StartTLS
		if tls {
			start = func() (net.Conn, error) { _, err := io.WriteString(c, "<tls>"); return c, err }
		}
		return MySQL(c, &config.MySQLCheck{User: "u", Password: "secret", Role: role}, start)
	}
}

func postgresCheck(role config.DatabaseRole, password string) check {
	return func(c net.Conn) (string, error) {
		return Postgres(c, &config.PostgresCheck{User: "u", Password: password, Database: "d", Role: role}, nil)
	}
}

func redisCheck(role config.DatabaseRole) check {
	return func(c net.Conn) (string, error) { return Redis(c, &config.RedisCheck{Password: "secret", Role: role}) }
}

func greeting(capabilities, plugin string) string {
	return packet(0, "\x0a8.4\x00id..12345678\x00"+capabilities+strings.Repeat("\x00", 16)+"abcdefghijkl\x00"+plugin+"\x00")
}

func readOnly(value string) string {
	return packet(1, "\x01") + packet(2, "column") + packet(3, "\xfe") + packet(4, string(rune(len(value)))+value) + packet(5, "\xfe")
}

var (
	native, sha2 = greeting("\xff\xf7", nativePassword), greeting("\xff\xff", cachingSHA2)
	mysqlOK      = packet(2, "\x00\x00\x00")
	mysqlDenied  = packet(4, "\xff\x15\x04#28000secret")
	mysqlQuit    = packet(0, "\x01")
	pgReady      = message("R", "\x00\x00\x00\x00") + message("S", "a\x00b\x00") + message("Z", "I")
	pgMD5        = message("R", "\x00\x00\x00\x05salt")
	pgStandby    = message("D", "\x00\x01\x00\x00\x00\x01t") + message("Z", "I")
)

var dialogues = []struct {
	name    string
	check   check
	replies string
	result  string // or the error
	sends   string // among other bytes
}{
	{"mysql", mysqlCheck("any", false), native + mysqlOK, "accepts clients", mysqlQuit},
	{"mysql, the proof", mysqlCheck("any", false), native + mysqlOK, "accepts clients",
		"u\x00\x14\x4f\x15\x22\xd6\xeb\x54\x73\x7e\xda\x41\x3b\x3e\x21\x9c\xa6\xca\xeb\xe3\xdf\x2c"},
	{"mysql, a primary", mysqlCheck("primary", false), native + mysqlOK + readOnly("0"), "primary", "read_only" + mysqlQuit},
	{"mysql, a replica", mysqlCheck("primary", false), native + mysqlOK +
		readOnly("ON"), "wrong role: replica, expected primary", mysqlQuit},
	{"mysql, asked and writable", mysqlCheck(AskRole, false), native + mysqlOK + readOnly("0"), "accepts clients", "read_only"},
	{"mysql, asked and read-only", mysqlCheck(AskRole, false), native + mysqlOK + readOnly("1"), ReadOnly, mysqlQuit},
	{"redis, may not ask", redisCheck(AskRole), "+OK\r\n+PONG\r\n-NOPERM\r\n", "accepts clients", "INFO"},
	{"mysql, rejected", mysqlCheck("any", false), native + mysqlDenied, "error 1045: " + mysqlErrors[1045], ""},
	{"mysql, blocked", mysqlCheck("any", false), packet(0, "\xff\x69\x04Host"), "error 1129: " + mysqlErrors[1129], ""},
	{"mysql, a cached password", mysqlCheck("any", false), sha2 + packet(2, "\x01\x03") + mysqlOK, "accepts clients",
		"u\x00\x20\x7f\x7e\x38\x78\xfe\x48\x8e\xd4\x50\x81\x45\x5d\x0d\x6e\x89\xe2"},
	{"mysql, the password in TLS", mysqlCheck("any", true), sha2 + packet(3, "\x01\x04") +
		mysqlOK, "accepts clients", packet(4, "secret\x00")},
	{"mysql, a request for the key", mysqlCheck("any", false), sha2 + packet(2, "\x01\x04"), "EOF", packet(3, "\x02")},
	{"mysql, no TLS", mysqlCheck("any", true), native + mysqlDenied, errNoTLS.Error(), "u\x00\x00" + nativePassword},
	{"mysql, another plugin", mysqlCheck("any", false), native + packet(2, "\xfemysql_clear_password\x00") + mysqlDenied,
		errPlugin.Error() + ": error 1045: " + mysqlErrors[1045], packet(3, "")},
	{"mysql, another protocol", mysqlCheck("any", false), "SSH-2.0-x\r\n", "the response does not follow the MySQL protocol", ""},
	{"postgres", postgresCheck("any", ""), pgReady + message("Z", "I"), "accepts clients", message("X", "")},
	{"PgBouncer 1.18 accepts a login without its database", postgresCheck("any", ""),
		pgReady + message("E", "SFATAL\x00C08P01\x00Mserver login has been failing\x00\x00"), "error 08P01: " +
			postgresErrors["08P01"], "SELECT 1"},
	{"PgBouncer 1.18 says 08P01 when it is full", postgresCheck("any", ""),
		message("E", "SFATAL\x00C08P01\x00Mno more connections allowed (max_client_conn)\x00\x00"),
		"too many connections to PgBouncer", ""},
	{"postgres, no password", postgresCheck("any", ""), pgMD5, "requests a password", "user\x00u\x00database\x00d\x00"},
	{"postgres, a role without a password", postgresCheck("primary", ""), pgMD5, errNoPassword.Error(), ""},
	{"postgres, md5", postgresCheck("replica", "secret"), pgMD5 + pgReady + pgStandby, "replica",
		"md5f0e7c406521852962c8b0cf264d8bcbd\x00"},
	{"postgres, a standby", postgresCheck("primary", ""), pgReady + pgStandby, "wrong role: replica, expected primary", ""},
	{"postgres, starting", postgresCheck("any", ""), message("E", "SFATAL\x00C57P03\x00\x00"), "error 57P03: " +
		postgresErrors["57P03"], ""},
	{"postgres, endless notices", postgresCheck("any", ""), pgReady[:9] + strings.Repeat(message("N", ""), 1<<14) + pgReady,
		"unexpected EOF", ""},
	{"redis", redisCheck("any"), "+OK\r\n+PONG\r\n", "accepts clients", "$4\r\nAUTH\r\n$6\r\nsecret\r\n"},
	{"redis, a primary", redisCheck("primary"), "+OK\r\n+PONG\r\n$16\r\n#\r\nrole:master\r\n\r\n", "primary", "replication"},
	{"mysql, full", mysqlCheck("any", false), packet(0, "\xff\x10\x04Too"), "error 1040: too many connections", ""},
	{"postgres, full", postgresCheck("any", ""), message("E", "SFATAL\x00C53300\x00\x00"), "error 53300: too many connections", ""},
	{"redis, full", redisCheck("any"), "-ERR max number of clients reached\r\n", "too many connections", ""},
	{"redis, a script makes it full", redisCheck("any"), "+OK\r\n-BUSY x\r\n", "PING: error BUSY: " + redisErrors["BUSY"], ""},
	{"redis, loading", redisCheck("any"), "+OK\r\n-LOADING x\r\n", "PING: error LOADING: " + redisErrors["LOADING"], ""},
	{"redis, an echo of the password", redisCheck("any"), "-secret is unknown\r\n", "AUTH: error ERR", ""},
}

func TestChecksFollowTheirServers(t *testing.T) {
	for _, d := range dialogues {
		server := &script{replies: strings.NewReader(d.replies)}
		result, err := d.check(server)
		if err != nil {
			result = err.Error()
		}
		if result != d.result || !strings.Contains(server.got.String(), d.sends) {
			t.Errorf("%s: got %q after sending %q, want %q after %q", d.name, result, &server.got, d.result, d.sends)
		}
		if errors.Is(err, ErrRole) != strings.HasPrefix(result, "wrong role") ||
			errors.As(err, new(FullError)) != strings.HasSuffix(d.name, "full") {
			t.Errorf("%s: the error %v has the wrong kind", d.name, err)
		}
	}
}

func TestAServerCannotDemandUnboundedIterations(t *testing.T) {
	if _, err := saltPassword("secret", "c2FsdA==", "100001"); err == nil {
		t.Error("the check has computed 100 001 iterations")
	}
}

// The supervisor runs the checks, so no response may crash one. Results are public.
func FuzzChecksSurviveAnyResponseAndRevealNoPassword(f *testing.F) {
	for i, d := range dialogues {
		f.Add(uint8(i), d.replies[:min(len(d.replies), 1000)])
	}
	f.Fuzz(func(t *testing.T, i uint8, replies string) {
		result, err := dialogues[int(i)%len(dialogues)].check(&script{replies: strings.NewReader(replies)})
		if (err == nil) == (result == "") || err != nil && strings.Contains(err.Error(), "secret") {
			t.Errorf("got %q, %v", result, err)
		}
	})
}
