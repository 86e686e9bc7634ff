package filter

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"strings"
	"sync"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Require a user name and password (HTTP Basic authentication).
type basicAuthSettings struct {
	// Name of the protected area, which browsers show in the password dialog.
	Realm string `yaml:"realm" default:"restricted" range:"1..128"`
	// User names and their password hashes, as `lbctl password` prints them. Besides bcrypt, lbd accepts `$5$`, `$6$`,
	// `$apr1$`, `$1$`, `{SHA}` and `{SSHA}` hashes.
	Users map[string]string `yaml:"users" range:"0..10000"`
	// File with more users, one `name:hash` per line, as `htpasswd` writes it.
	File config.File `yaml:"file"`
	// Request header that carries the user name to the backend. Clients cannot set this header on any route. Default:
	// none.
	Header string `yaml:"header"`
}

// basicAuth requires a user name and a password, and responds with 401 without them:
//
//	basic_auth:
//	  realm: shop
//	  users: { alice: "$2y$10$..." }   # bcrypt, as `lbctl password` prints it
//	  file: /etc/lbd/shop.htpasswd     # more users, a line of name:hash each
//	  header: x-user                   # carries the name to the backend
//
// Password hashes are slow on purpose, so they are computed outside the event loop, on at most half of the cores. The
// results are cached until the settings or the file change. The cache key is a keyed hash of name and password.
func basicAuth(n config.Node) (l7.Filter, error) {
	var c basicAuthSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	if len(c.Users) == 0 && c.File.Name == "" {
		return l7.Filter{}, n.Errorf("basic_auth needs users, file or both")
	}
	if err := checkValue(n.Key("realm"), "WWW-Authenticate", c.Realm); err != nil || strings.ContainsAny(c.Realm, `"\`) {
		return l7.Filter{}, n.Key("realm").Errorf("realm %q has a quote, a backslash or a control character", c.Realm)
	}
	a := newAuthenticator(c.Realm)
	for name, hash := range c.Users {
		if err := a.users.listed.add(name, hash); err != nil {
			return l7.Filter{}, n.Key("users").Errorf("user %q: %v", name, err)
		}
	}
	file, err := config.ParseGranting(n, c.File, parseUsers)
	a.users.file = file
	n.Skips(cmp.Or(err, a.users.checkOverlap()))
	f := stock.Extend(l7.Filter{
		Name: "basic_auth", AddsNoRights: true, Authorizes: true, Blocking: true, Inline: a.needsNoHash, Request: a.request,
	}, stock.Extras{ChecksAuthorization: true})
	if c.Header == "" {
		return f, nil
	}
	if err := checkName(n.Key("header"), c.Header); err != nil {
		return l7.Filter{}, err
	}
	f.Identity = []string{strings.ToLower(c.Header)}
	f.Request = func(s *l7.Session) (*l7.Response, error) {
		// Set the header in the client's request now, not in an Upstream phase. This filter is Blocking, so each
		// additional phase would move the request off the event loop once more.
		if res, err := a.request(s); res != nil || err != nil {
			return res, err
		}
		s.Request.Header.Set(c.Header, a.credentials.Of(s).name)
		return nil, nil
	}
	return f, nil
}

// authenticator verifies the credentials of requests.
type authenticator struct {
	challenge   *l7.Error // the 401
	users       users
	credentials l7.Local[credentials]
	key         [32]byte // secret key for credentials.digest
	accepted    digestSet
	rejected    digestSet
}

// credentials are the user name and password of a request.
type credentials struct {
	name, password string
	digest         [32]byte // keyed hash of the user name and password
	present        bool
}

func newAuthenticator(realm string) *authenticator {
	a := &authenticator{challenge: &l7.Error{Status: 401, Source: l7.FromClient, Reason: lb.Unauthorized,
		Header: l7.Header{{Name: "WWW-Authenticate", Value: `Basic realm="` + realm + `", charset="UTF-8"`}}}}
	a.users = users{listed: newUserTable(), file: newUserTable()}
	rand.Read(a.key[:]) // never fails (crypto/rand)
	return a
}

// needsNoHash parses the credentials and reports whether they can be accepted or rejected without computing a password
// hash.
func (a *authenticator) needsNoHash(s *l7.Session) bool {
	c := a.credentials.Of(s)
	a.parse(c, s.Request.Header.Get("authorization"))
	return !c.present || a.accepted.has(&c.digest) || a.rejected.has(&c.digest)
}

// maxCredentials is the longest accepted base64 text of credentials, in bytes.
const maxCredentials = 1 << 10

// parse decodes an Authorization field (RFC 7617).
func (a *authenticator) parse(c *credentials, field string) {
	*c = credentials{}
	if a.users.isEmpty() {
		return // nobody is admitted, so no hash needs to be computed
	}
	scheme, encoded, _ := strings.Cut(field, " ")
	encoded = strings.TrimSpace(encoded)
	if !strings.EqualFold(scheme, "basic") || len(encoded) > maxCredentials {
		return
	}
	text, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		return
	}
	name, password, ok := strings.Cut(string(text), ":")
	if !ok {
		return
	}
	var buf [len(a.key) + maxCredentials]byte
	c.name, c.password, c.present = name, password, true
	c.digest = sha256.Sum256(append(append(buf[:0], a.key[:]...), text...))
}

func (a *authenticator) request(s *l7.Session) (*l7.Response, error) {
	c := a.credentials.Of(s)
	switch {
	case !c.present || a.rejected.has(&c.digest):
		return nil, a.challenge
	case a.accepted.has(&c.digest):
		return nil, nil
	}
	return nil, a.verify(s, c)
}

// verify compares the password with its hash. It runs off the loop.
func (a *authenticator) verify(s *l7.Session, c *credentials) error {
	if err := acquireSlowSlot(s); err != nil {
		return err
	}
	defer slowSlots.Release()
	if a.accepted.has(&c.digest) { // another request has verified the same credentials meanwhile
		return nil
	}
	hash, exists := a.users.hashOf(c.name)
	if !exists || !hash.MatchesPassword(c.password) {
		if dummy := a.users.slowest(); !exists || hash.Cost < dummy.Cost {
			dummy.MatchesPassword(c.password) // take as long as for a known user, so that timing does not reveal names
		}
		a.rejected.add(&c.digest)
		return a.challenge
	}
	a.accepted.add(&c.digest)
	return nil
}

// digestSet is a set of at most maxDigests digests. A full set drops a random one for
// each new one.
type digestSet struct {
	mu      sync.RWMutex
	digests map[[32]byte]struct{}
}

const maxDigests = 65536

func (s *digestSet) has(digest *[32]byte) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	_, ok := s.digests[*digest]
	return ok
}

func (s *digestSet) add(digest *[32]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.digests == nil {
		s.digests = map[[32]byte]struct{}{}
	}
	if len(s.digests) >= maxDigests {
		for any := range s.digests {
			delete(s.digests, any)
			break
		}
	}
	s.digests[*digest] = struct{}{}
}
