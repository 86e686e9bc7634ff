package tlsrecord

import (
	"bytes"
	"crypto/fips140"
	"crypto/tls"
	"encoding/hex"
	"slices"
	"sync"
)

// Fallback is the reason why a connection stays with crypto/tls. It is a label of a metric.
type Fallback string

const (
	Off           Fallback = "off"           // disabled by the configuration
	FIPS          Fallback = "fips"          // FIPS mode is on, so only crypto/tls may construct nonces
	OtherSuite    Fallback = "suite"         // an unsupported cipher suite, such as CBC
	Renegotiation Fallback = "renegotiation" // a backend with TLS 1.2 may start another handshake
	UnprovenKeys  Fallback = "keys"          // a secret is missing, or does not fit the records of the handshake
)

// Capture observes one crypto/tls handshake, and collects what a Layer needs to take over the connection. The zero
// value is ready to use.
//
// Create the tls.Conn with the configuration that Server or Client returns. The underlying net.Conn must report all
// traffic by calling Received and Sent. After the handshake, call Take.
type Capture struct {
	client bool

	// These secrets come from the key log (tls.Config.KeyLogWriter). Each connection has its own log, because a shared
	// log would be unsafe. Its lines identify a connection only by the Random field of the ClientHello, and a client
	// could send the same value as another client.
	clientSecret, serverSecret []byte // TLS 1.3
	master                     []byte // TLS 1.2; in a resumption it comes from the session

	sent      []byte // all records sent so far
	last      []byte // the last record received, or its beginning
	peerHello []byte // the beginning of the peer's first message
}

// spareBuffers holds arrays for the records of later handshakes, none of which is larger than maxSpare bytes.
var spareBuffers sync.Pool

const maxSpare = 8 << 10

// appendPooled is like append, but begins with a spare array.
func appendPooled(b, p []byte) []byte {
	if b == nil {
		if spare, ok := spareBuffers.Get().(*[]byte); ok {
			b = *spare
		}
	}
	return append(b, p...)
}

func recycle(b []byte) {
	if b != nil && cap(b) <= maxSpare {
		clear(b[:cap(b)])
		spareBuffers.Put(new(b[:0]))
	}
}

// Server returns a copy of config that reports this connection's secrets to c. If config.WrapSession is set, that
// function encrypts the session tickets. Otherwise tickets.EncryptTicket does.
func (c *Capture) Server(config, tickets *tls.Config) *tls.Config {
	wrap, unwrap := config.WrapSession, config.UnwrapSession
	if wrap == nil {
		wrap, unwrap = tickets.EncryptTicket, tickets.DecryptTicket
	}
	config = config.Clone()
	config.KeyLogWriter = (*keyLog)(c)
	config.WrapSession = func(state tls.ConnectionState, s *tls.SessionState) ([]byte, error) {
		c.storeMaster(s)
		return wrap(state, s)
	}
	config.UnwrapSession = func(ticket []byte, state tls.ConnectionState) (*tls.SessionState, error) {
		s, err := unwrap(ticket, state)
		if s != nil && state.Version == tls.VersionTLS12 && !c.loadMaster(s) {
			// The ticket lacks the copy of the master secret. Force a full handshake, which gives the client a ticket
			// that has it.
			return nil, nil
		}
		return s, err
	}
	return config
}

// Client returns a copy of config for this connection.
func (c *Capture) Client(config *tls.Config) *tls.Config {
	c.client = true
	config = config.Clone()
	config.KeyLogWriter = (*keyLog)(c)
	if config.ClientSessionCache != nil {
		config.ClientSessionCache = sessionCache{config.ClientSessionCache, c}
	}
	return config
}

// keyLog receives lines in the format of SSLKEYLOGFILE, one per call.
type keyLog Capture

func (k *keyLog) Write(line []byte) (int, error) {
	label, rest, _ := bytes.Cut(bytes.TrimSpace(line), []byte(" "))
	_, digits, _ := bytes.Cut(rest, []byte(" "))
	var secret *[]byte
	switch string(label) {
	case "CLIENT_TRAFFIC_SECRET_0":
		// This is TLS 1.3, so drop the master secret of any TLS 1.2 session that the client offered.
		secret, k.master = &k.clientSecret, nil
	case "SERVER_TRAFFIC_SECRET_0":
		secret = &k.serverSecret
	case "CLIENT_RANDOM":
		secret = &k.master
	default:
		return len(line), nil
	}
	*secret, _ = hex.AppendDecode(nil, digits) // Take checks the length
	return len(line), nil
}

// masterPrefix marks the copy of the master secret that is stored with each TLS 1.2 session. The copy is needed because
// crypto/tls writes nothing to the key log when it resumes such a session. It reveals nothing new, since the session
// already contains the secret.
const masterPrefix = "cirque master 1:"

func (c *Capture) storeMaster(s *tls.SessionState) {
	if c.master != nil && c.clientSecret == nil {
		s.Extra = append(s.Extra, append([]byte(masterPrefix), c.master...))
	}
}

func (c *Capture) loadMaster(s *tls.SessionState) bool {
	for _, extra := range s.Extra {
		if master, ok := bytes.CutPrefix(extra, []byte(masterPrefix)); ok {
			c.master = slices.Clone(master)
			return true
		}
	}
	return false
}

// sessionCache wraps a client's shared session cache for one connection.
type sessionCache struct {
	shared  tls.ClientSessionCache
	capture *Capture
}

func (s sessionCache) Get(key string) (*tls.ClientSessionState, bool) {
	session, ok := s.shared.Get(key)
	if _, state, err := session.ResumptionState(); err == nil && state != nil {
		s.capture.loadMaster(state)
	}
	return session, ok
}

func (s sessionCache) Put(key string, session *tls.ClientSessionState) {
	if _, state, err := session.ResumptionState(); err == nil && state != nil {
		s.capture.storeMaster(state)
	}
	s.shared.Put(key, session)
}

// Received captures input from the peer. It takes bytes from p up to the end of the current TLS record, and returns how
// many it took. The caller must pass only those bytes to crypto/tls. Given more, crypto/tls would buffer records that
// follow the handshake.
func (c *Capture) Received(p []byte) int {
	if Missing(c.last) == 0 {
		c.last = c.last[:0]
	}
	n := 0
	for n < len(p) && Missing(c.last) > 0 {
		more := min(len(p)-n, Missing(c.last))
		c.last = appendPooled(c.last, p[n:n+more])
		n += more
	}
	if Missing(c.last) == 0 {
		c.peerHello = appendHello(c.peerHello, c.last)
	}
	return n
}

// Sent records bytes that crypto/tls has written, even if they have not reached the socket yet.
func (c *Capture) Sent(p []byte) { c.sent = appendPooled(c.sent, p) }

// These offsets locate the Random field of a ClientHello or ServerHello, which follows the header and the version.
const randomStart, randomEnd = messageHeaderSize + 2, messageHeaderSize + 2 + 32

// appendHello collects the beginning of a ClientHello or ServerHello, up to the end of its Random field.
func appendHello(hello, record []byte) []byte {
	if record[0] != typeHandshake {
		return hello
	}
	content := record[HeaderSize:]
	return append(hello, content[:min(len(content), randomEnd-len(hello))]...)
}

// Take returns the Layer that takes over the connection after its handshake, or else the reason why crypto/tls must
// keep it. Once a Layer exists, nothing that the tls.Conn writes may reach the peer, not even an alert.
func (c *Capture) Take(version, cipherSuite uint16) (*Layer, Fallback) {
	defer c.Discard()
	s := findSuite(version, cipherSuite)
	switch {
	case fips140.Enabled():
		return nil, FIPS
	case s == nil:
		return nil, OtherSuite
	}
	out, in := c.secrets(s)
	if !c.client {
		in, out = out, in
	}
	if len(in) != s.secretSize() || len(out) != s.secretSize() {
		return nil, UnprovenKeys
	}
	l := &Layer{suite: s, client: c.client}
	// Find the sequence numbers by decrypting the captured records. The numbers vary, because a TLS 1.3 server may
	// already have sent any number of tickets.
	//
	// Layer.replay can only decrypt with l.in. So load the output key into l.in, replay the sent records, and move the
	// result to l.out. Then repeat with the input key.
	copy(l.in.secret[:], out)
	sentFinished := l.replay(c.sent)
	l.out, l.in = l.in, direction{}
	copy(l.in.secret[:], in)
	receivedFinished := l.replay(c.last)
	proven := sentFinished && receivedFinished && l.out.sequence == 1 && l.in.sequence == 1
	if s.tls13 {
		// The last record received is the peer's Finished message, which TLS 1.3 encrypts with a separate handshake
		// key. So the replay with the traffic key should have decrypted nothing.
		proven = l.in.sequence == 0
	}
	if !proven {
		return nil, UnprovenKeys
	}
	return l, ""
}

// Discard forgets the secrets and the records.
func (c *Capture) Discard() {
	clear(c.clientSecret)
	clear(c.serverSecret)
	clear(c.master)
	recycle(c.sent)
	recycle(c.last)
	*c = Capture{}
}

// secrets returns the initial traffic secrets of the client and the server, or nil if they were not captured.
func (c *Capture) secrets(s *suite) (client, server []byte) {
	if s.tls13 {
		return c.clientSecret, c.serverSecret
	}
	var hello []byte
	for record := range records(c.sent) {
		hello = appendHello(hello, record)
	}
	if len(c.master) == 0 || len(hello) < randomEnd || len(c.peerHello) < randomEnd {
		return nil, nil
	}
	if c.client {
		return s.expandMaster(c.master, hello[randomStart:], c.peerHello[randomStart:])
	}
	return s.expandMaster(c.master, c.peerHello[randomStart:], hello[randomStart:])
}

// replay tries to decrypt each record in p with the input key. Each success advances the sequence number. It reports
// whether the last record that it decrypted is a TLS 1.2 Finished message.
func (l *Layer) replay(p []byte) (finished bool) {
	const finishedSize = messageHeaderSize + 12
	buffer := appendPooled(nil, p)[:0]
	defer recycle(buffer)
	for record := range records(p) {
		if kind, content, err := l.decrypt(buffer, record); err == nil {
			finished = kind == typeHandshake && len(content) == finishedSize && content[0] == messageFinished
		}
	}
	return finished
}

// records iterates over the complete records of p.
func records(p []byte) func(yield func([]byte) bool) {
	return func(yield func([]byte) bool) {
		for rest := p; Missing(rest) == 0 && yield(rest[:declaredSize(rest)]); {
			rest = rest[declaredSize(rest):]
		}
	}
}
