package tlsrecord

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"encoding/binary"
	"hash"
	"slices"

	"golang.org/x/crypto/chacha20poly1305"
)

const nonceSize = 12

// suite is a cipher suite.
type suite struct {
	id       uint16
	tls13    bool
	chacha   bool // ChaCha20-Poly1305 if set, otherwise AES-GCM
	keySize  int
	hashSize int
}

var suites = [...]suite{
	{tls.TLS_AES_128_GCM_SHA256, true, false, 16, sha256.Size},
	{tls.TLS_AES_256_GCM_SHA384, true, false, 32, sha512.Size384},
	{tls.TLS_CHACHA20_POLY1305_SHA256, true, true, 32, sha256.Size},
	{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, false, false, 16, sha256.Size},
	{tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, false, false, 16, sha256.Size},
	{tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, false, false, 32, sha512.Size384},
	{tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, false, false, 32, sha512.Size384},
	{tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, false, true, 32, sha256.Size},
	{tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, false, true, 32, sha256.Size},
}

// findSuite returns nil for a suite that this package lacks, or that does not belong to the version.
func findSuite(version, id uint16) *suite {
	for i := range suites {
		if s := &suites[i]; s.id == id && s.version() == version {
			return s
		}
	}
	return nil
}

func (s *suite) version() uint16 {
	if s.tls13 {
		return tls.VersionTLS13
	}
	return tls.VersionTLS12
}

func (s *suite) hash() hash.Hash {
	if s.hashSize == sha512.Size384 {
		return sha512.New384()
	}
	return sha256.New()
}

// explicitNonce returns how many bytes of the nonce each record carries (RFC 5288, section 3).
func (s *suite) explicitNonce() int {
	if s.tls13 || s.chacha {
		return 0
	}
	return explicitNonceSize
}

// secretSize returns how many bytes of direction.secret this suite uses.
func (s *suite) secretSize() int {
	if s.tls13 {
		return s.hashSize
	}
	return s.keySize + nonceSize - s.explicitNonce()
}

// direction holds the keys for either the input or the output.
type direction struct {
	secret   [sha512.Size384]byte // TLS 1.3: the traffic secret; TLS 1.2: the key, then the IV
	sequence uint64               // sequence number of the next record

	// The cipher method derives these fields from the secret.
	aead cipher.AEAD
	iv   [nonceSize]byte
}

// cipher returns the key schedule, and builds it if necessary.
func (d *direction) cipher(s *suite) cipher.AEAD {
	if d.aead != nil {
		return d.aead
	}
	secret := d.secret[:s.secretSize()]
	key, iv := secret[:s.keySize], secret[s.keySize:]
	if s.tls13 {
		key, iv = s.expandLabel(secret, "key", s.keySize), s.expandLabel(secret, "iv", nonceSize)
	}
	copy(d.iv[:], iv)
	if s.chacha {
		d.aead = must(chacha20poly1305.New(key))
	} else {
		d.aead = must(cipher.NewGCM(must(aes.NewCipher(key))))
	}
	return d.aead
}

// nonce computes the next record's nonce from the IV and the sequence number. Call d.cipher first, because it sets the
// IV.
//
// With GCM in TLS 1.2, the last 8 bytes of the nonce are sent in the record. The IV is zero there, so these bytes equal
// the sequence number.
func (d *direction) nonce(nonce *[nonceSize]byte) {
	*nonce = d.iv
	binary.BigEndian.PutUint64(nonce[4:], binary.BigEndian.Uint64(d.iv[4:])^d.sequence)
}

// update changes to the next traffic secret (RFC 8446, section 7.2).
func (d *direction) update(s *suite) {
	next := s.expandLabel(d.secret[:s.hashSize], "traffic upd", s.hashSize)
	*d = direction{}
	copy(d.secret[:], next)
}

// Shrink frees the key schedules, which take 1.5 KiB with AES. Each is rebuilt in a few microseconds when a record next
// needs it.
func (l *Layer) Shrink() { l.in.aead, l.out.aead = nil, nil }

// expandLabel is HKDF-Expand-Label with an empty context (RFC 8446, section 7.1).
func (s *suite) expandLabel(secret []byte, label string, size int) []byte {
	const prefix = "tls13 "
	info := string([]byte{0, byte(size), byte(len(prefix) + len(label))}) + prefix + label + "\x00"
	return must(hkdf.Expand(s.hash, secret, info, size))
}

// expandMaster returns the secrets of both directions of TLS 1.2 (RFC 5246, sections 5 and 6.3).
func (s *suite) expandMaster(master, clientRandom, serverRandom []byte) (client, server []byte) {
	seed, mac := slices.Concat([]byte("key expansion"), serverRandom, clientRandom), hmac.New(s.hash, master)
	var block []byte
	for a := seed; len(block) < 2*s.secretSize(); {
		mac.Reset()
		mac.Write(a)
		a = mac.Sum(nil)
		mac.Reset()
		mac.Write(a)
		mac.Write(seed)
		block = mac.Sum(block)
	}
	keys, ivs, ivSize := block[:2*s.keySize], block[2*s.keySize:], s.secretSize()-s.keySize
	return slices.Concat(keys[:s.keySize], ivs[:ivSize]), slices.Concat(keys[s.keySize:], ivs[ivSize:2*ivSize])
}

// must returns v, or panics if err is not nil. It wraps crypto calls that fail only for a wrong length or in FIPS mode.
// Neither can happen: the lengths come from the suites table, and no Layer is created in FIPS mode.
func must[T any](v T, err error) T {
	if err != nil {
		panic("record: " + err.Error())
	}
	return v
}
