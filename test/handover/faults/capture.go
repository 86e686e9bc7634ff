package main

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"slices"
	"strings"

	"golang.org/x/crypto/chacha20poly1305"
)

// This file shares no code with the record layer that it judges.

// A capture has all bytes that a client has received, and the secrets of its connection.
type capture struct {
	received []byte
	keyLog   string
	version  uint16
	suite    uint16
}

const (
	headerSize = 5

	changeCipherSpec = 20
	handshake        = 22
	applicationData  = 23

	keyUpdate = 24 // a type of handshake message
)

var (
	errReused  = errors.New("a sequence number is used twice")
	errInvalid = errors.New("the record opens under no sequence number so far")
)

// check opens each protected record, and returns their number. The last one may be incomplete.
func (c *capture) check() (opened int, err error) {
	records := split(c.received)
	first := slices.IndexFunc(records, func(r []byte) bool { return r[0] == changeCipherSpec }) + 1
	if first == 0 {
		return 0, errors.New("the capture has no ChangeCipherSpec")
	}
	epochs := []*epoch{c.firstEpoch(records[0])}
	for i, record := range records[first:] {
		e := epochs[len(epochs)-1]
		text, ok := e.open(record, e.next)
		if !ok && c.version == tls.VersionTLS13 && len(epochs) == 1 { // the handshake has ended
			_, secret := c.secret("SERVER_TRAFFIC_SECRET_0")
			e = c.epoch13(secret)
			epochs = append(epochs, e)
			text, ok = e.open(record, 0)
		}
		if !ok {
			return i, fmt.Errorf("record %d, expected as number %d of its key: %w", i, e.next, diagnose(epochs, record))
		}
		e.next++
		text = bytes.TrimRight(text, "\x00")
		if c.version == tls.VersionTLS13 && len(epochs) > 1 && len(text) > 1 && text[len(text)-1] == handshake && text[0] == keyUpdate {
			epochs = append(epochs, c.epoch13(c.expand(e.secret, "traffic upd", len(e.secret))))
		}
	}
	return len(records) - first, nil
}

// diagnose explains a record that does not open under the expected number.
func diagnose(epochs []*epoch, record []byte) error {
	for i, e := range epochs {
		for n := range e.next {
			if _, ok := e.open(record, n); ok {
				return fmt.Errorf("%w: it opens as number %d of key %d", errReused, n, i)
			}
		}
	}
	return errInvalid
}

func split(stream []byte) (records [][]byte) {
	for len(stream) >= headerSize {
		size := headerSize + int(binary.BigEndian.Uint16(stream[3:]))
		if size > len(stream) {
			break
		}
		records, stream = append(records, stream[:size]), stream[size:]
	}
	return records
}

// An epoch is one key of the server.
type epoch struct {
	aead   cipher.AEAD
	iv     []byte
	secret []byte // nil in TLS 1.2
	next   uint64
}

// open follows RFC 8446 section 5.2, RFC 5288 section 3 and RFC 7905 section 2.
func (e *epoch) open(record []byte, number uint64) ([]byte, bool) {
	header, sealed := record[:headerSize], record[headerSize:]
	sequence := binary.BigEndian.AppendUint64(nil, number)
	nonce := slices.Concat(e.iv, make([]byte, e.aead.NonceSize()-len(e.iv)))
	for i, b := range sequence {
		nonce[4+i] ^= b
	}
	// The explicit nonce of GCM is free in TLS 1.2. It is unique if it is the sequence number, as in crypto/tls.
	if explicit := len(e.iv) < len(nonce); explicit {
		var found bool
		sealed, found = bytes.CutPrefix(sealed, sequence)
		if !found {
			return nil, false
		}
	}
	if e.secret == nil {
		header = binary.BigEndian.AppendUint16(slices.Concat(sequence, header[:3]), uint16(len(sealed)-e.aead.Overhead()))
	}
	text, err := e.aead.Open(nil, nonce, sealed, header)
	return text, err == nil
}

func (c *capture) firstEpoch(serverHello []byte) *epoch {
	if c.version == tls.VersionTLS13 {
		_, secret := c.secret("SERVER_HANDSHAKE_TRAFFIC_SECRET")
		return c.epoch13(secret)
	}
	const randomAt = headerSize + 4 + 2 // after the header of the message, and the version
	clientRandom, master := c.secret("CLIENT_RANDOM")
	keySize, ivSize := c.keySize(), 4
	if c.has("CHACHA20") {
		ivSize = chacha20poly1305.NonceSize
	}
	// RFC 5246 sections 5 and 6.3
	seed := slices.Concat([]byte("key expansion"), serverHello[randomAt:randomAt+32], clientRandom)
	sum := func(b []byte) []byte { h := hmac.New(c.hash, master); h.Write(b); return h.Sum(nil) }
	var block []byte
	for a := sum(seed); len(block) < 2*(keySize+ivSize); a = sum(a) {
		block = append(block, sum(slices.Concat(a, seed))...)
	}
	return &epoch{aead: c.aead(block[keySize:][:keySize]), iv: block[2*keySize+ivSize:][:ivSize]}
}

func (c *capture) epoch13(secret []byte) *epoch {
	return &epoch{aead: c.aead(c.expand(secret, "key", c.keySize())), iv: c.expand(secret, "iv", 12), secret: secret}
}

// expand is HKDF-Expand-Label of RFC 8446 section 7.1, without a context.
func (c *capture) expand(secret []byte, label string, size int) []byte {
	info := slices.Concat([]byte{0, byte(size), byte(6 + len(label))}, []byte("tls13 "+label), []byte{0})
	return must(hkdf.Expand(c.hash, secret, string(info), size))
}

// secret returns the values of a line of the key log.
func (c *capture) secret(label string) (clientRandom, secret []byte) {
	_, rest, _ := strings.Cut(c.keyLog, label+" ")
	fmt.Sscanf(rest, "%x %x", &clientRandom, &secret)
	return clientRandom, secret
}

func (c *capture) has(part string) bool { return strings.Contains(tls.CipherSuiteName(c.suite), part) }

func (c *capture) keySize() int {
	if c.has("AES_128") {
		return 16
	}
	return 32
}

func (c *capture) hash() hash.Hash {
	if c.has("SHA384") {
		return sha512.New384()
	}
	return sha256.New()
}

func (c *capture) aead(key []byte) cipher.AEAD {
	if c.has("CHACHA20") {
		return must(chacha20poly1305.New(key))
	}
	return must(cipher.NewGCM(must(aes.NewCipher(key))))
}

// must is for functions that fail only with a wrong size.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
