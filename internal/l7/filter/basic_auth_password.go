package filter

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/tg123/go-htpasswd"
	"golang.org/x/crypto/bcrypt"

	"github.com/cirque-lb/lb/internal/config"
)

// This file verifies passwords against the hashes that htpasswd, openssl passwd and mkpasswd write.

// passwordHash is the hash of a password. It may be used concurrently.
type passwordHash struct {
	htpasswd.EncodedPasswd
	// Cost estimates the CPU time of MatchesPassword in microseconds. It is used only to compare hashes.
	Cost int
}

// These patterns reject truncated hashes, which the library accepts although no password would match them.
var (
	md5Crypt = regexp.MustCompile(`^\$(apr)?1\$[^$]{0,8}\$[./\w]{22}$`)
	shaCrypt = regexp.MustCompile(`^\$[56]\$(?:rounds=([1-9]\d{3,8})\$)?[^$=]{1,16}\$(?:[./\w]{43}|[./\w]{86})$`)
)

// maxRounds limits the rounds of SHA-crypt. At this limit, a check takes about as long as bcrypt with
// config.MaxPasswordCost.
const maxRounds = 1_000_000

// parsePasswordHash parses a bcrypt, SHA-crypt ($5$, $6$), MD5-crypt ($apr1$, $1$) or SHA-1 ({SHA}, {SSHA}) hash. It
// rejects a hash that would take more than about a second to verify. Error messages never include the hash.
func parsePasswordHash(text string) (passwordHash, error) {
	var h passwordHash
	var accept htpasswd.PasswdParser
	if cost, err := bcrypt.Cost([]byte(text)); err == nil {
		if cost > config.MaxPasswordCost {
			return h, fmt.Errorf("the hash has cost %d; the maximum is %d", cost, config.MaxPasswordCost)
		}
		h.Cost, accept = 64<<cost, htpasswd.AcceptBcrypt
	} else if m := shaCrypt.FindStringSubmatch(text); m != nil {
		h.Cost, accept = 5000, htpasswd.AcceptCryptSha
		if m[1] != "" {
			h.Cost, _ = strconv.Atoi(m[1]) // cannot fail: it has at most 9 digits
		}
		if h.Cost > maxRounds {
			return h, fmt.Errorf("the hash has %d rounds; the maximum is %d", h.Cost, maxRounds)
		}
	} else if md5Crypt.MatchString(text) {
		h.Cost, accept = 300, htpasswd.AcceptMd5
	} else {
		accept = htpasswd.AcceptSha
		if strings.HasPrefix(text, "{SSHA}") {
			accept = htpasswd.AcceptSsha
		}
	}
	var err error
	h.EncodedPasswd, err = accept(text)
	if err != nil || h.EncodedPasswd == nil {
		return passwordHash{}, errors.New("the hash is not bcrypt, $5$, $6$, $apr1$, $1$, {SHA} or {SSHA}: create one with lbctl password")
	}
	return h, nil
}
