package filter

import (
	"fmt"
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

// fieldKey maps requests to keys by a field. Spellings that a backend reads as one value must have
// one key, because a client would otherwise get a new limit with each spelling.
type fieldKey struct {
	counts      *l7.Counts
	name        string
	credentials bool // the value begins with a scheme (RFC 9110, section 11.4)
	ambiguous   error
}

func newFieldKey(counts *l7.Counts, name string) *fieldKey {
	return &fieldKey{counts, name, strings.EqualFold(name, "authorization"), &l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest,
		Err: fmt.Errorf("the request has different values of %s: the limit and the backend could read different ones", name)}}
}

// of returns the key of a request. Some backends read the first of several fields and others the
// last, so all must have the same key.
func (f *fieldKey) of(s *l7.Session) (uint64, error) {
	key, found := uint64(0), false
	for value := range s.Request.Header.Values(f.name) {
		next := f.ofValue(value)
		if found && next != key {
			return 0, f.ambiguous
		}
		key, found = next, true
	}
	if !found {
		key = f.counts.Key("")
	}
	return key, nil
}

// ofValue hashes the words of a value, without a scheme and without repetitions of a word.
func (f *fieldKey) ofValue(value string) uint64 {
	word, rest := cutWord(value)
	switch second, afterSecond := cutWord(rest); {
	case second == "":
	case strings.EqualFold(word, "bearer"), strings.EqualFold(word, "basic"):
		return f.counts.Key(second) // many backends ignore text after the token
	case f.credentials:
		word, rest = second, afterSecond
	}
	key := f.counts.Key(word)
	for {
		last := word
		if word, rest = cutWord(rest); word == "" {
			return key
		}
		if word != last {
			key = key*0x9e3779b97f4a7c15 + f.counts.Key(word) // the odd factor makes the order count
		}
	}
}

// cutWord returns the first word of s and the text after it; "": there is none.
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
