package filter

import (
	"fmt"
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// fieldKey maps requests to keys by a header field. All spellings that a backend reads as the same value must map to
// the same key. If they did not, a client could get a fresh limit with each spelling.
type fieldKey struct {
	counts      *stock.Counts
	name        string
	credentials bool // the value begins with a scheme (RFC 9110, section 11.4)
	ambiguous   error
}

func newFieldKey(counts *stock.Counts, name string) *fieldKey {
	return &fieldKey{counts, name, strings.EqualFold(name, "authorization"),
		&l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest,
			Err: fmt.Errorf("the request has different values of %s: the limit and the backend could read different ones", name)}}
}

// The method "of" returns a request's key. If the field is repeated, all its values must have the same key, because
// some backends read the first and others the last. A request without a value counts by its address, so that one client cannot
// use up the limit of all others that lack the field.
func (f *fieldKey) of(s *l7.Session) (uint64, error) {
	key, found := uint64(0), false
	for value := range s.Request.Header.Values(f.name) {
		next := f.ofValue(value)
		if found && next != key {
			return 0, f.ambiguous
		}
		key, found = next, true
	}
	if !found || key == f.counts.Key("") {
		key = f.counts.KeyOfAddress(s.ClientNetwork())
	}
	return key, nil
}

// ofValue hashes the words of a header value. It skips an authentication scheme such as "Bearer", and any word that
// repeats the word before it.
func (f *fieldKey) ofValue(value string) uint64 {
	word, rest := cutWord(value)
	switch second, afterSecond := cutWord(rest); {
	case second == "":
		return f.ofToken(word)
	case strings.EqualFold(word, "bearer"):
		return f.ofToken(second) // hash only the token, because many backends ignore any text after it
	case strings.EqualFold(word, "basic"):
		return f.ofBase64(0, second)
	case f.credentials:
		word, rest = second, afterSecond
	}
	key := f.ofToken(word)
	for {
		last := word
		word, rest = cutWord(rest)
		if word == "" {
			return key
		}
		if word != last {
			key = f.extend(key, word)
		}
	}
}

// keyFactor is the multiplier for combining keys. It is odd, and makes the result depend on their order.
const keyFactor = 0x9e3779b97f4a7c15

// extend takes the key of a text, and returns the key of that text followed by s.
func (f *fieldKey) extend(key uint64, s string) uint64 {
	return key*keyFactor + f.counts.Key(s)
}

// ofToken hashes a token. For a JWT it hashes the decoded signature (RFC 7515, section 7.1), because a client could
// vary the base64 spelling without invalidating the token.
func (f *fieldKey) ofToken(token string) uint64 {
	if !strings.HasPrefix(token, "eyJ") || strings.Count(token, ".") != 2 { // eyJ is the base64 form of {"
		return f.counts.Key(token)
	}
	dot := strings.LastIndexByte(token, '.')
	return f.ofBase64(f.counts.Key(token[:dot]), token[dot+1:])
}

// ofBase64 decodes s and mixes the resulting bytes into key. It ignores padding, invalid characters and the unused bits
// of the last character, as many backends' decoders do (RFC 4648, sections 3.3 and 3.5).
func (f *fieldKey) ofBase64(key uint64, s string) uint64 {
	var chunk [32]byte // Go converts up to 32 bytes to a string without allocating
	var pending uint
	n, bits := 0, 0
	for i := 0; i < len(s) && s[i] != '='; i++ {
		digit := base64Digits[s[i]]
		if digit == 0 {
			continue
		}
		pending, bits = pending<<6|uint(digit-1), bits+6
		if bits < 8 {
			continue
		}
		bits -= 8
		chunk[n] = byte(pending >> bits)
		n++
		if n == len(chunk) {
			key, n = f.extend(key, string(chunk[:])), 0
		}
	}
	return f.extend(key, string(chunk[:n]))
}

// base64Digits maps each character of both base64 alphabets to its value plus 1, and all other characters to 0.
var base64Digits = func() (digits [256]byte) {
	for i, c := range "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/" {
		digits[c] = byte(i + 1)
	}
	digits['-'], digits['_'] = digits['+'], digits['/']
	return digits
}()

// cutWord returns the first word of s and the text after it. word is empty if s has none.
func cutWord(s string) (word, rest string) {
	for s != "" && isSeparator(s[0]) {
		s = s[1:]
	}
	end := 0
	for end < len(s) && !isSeparator(s[end]) {
		end++
	}
	return s[:end], s[end:]
}

func isSeparator(c byte) bool { return c <= ' ' || c == ',' || c == ';' }
