package certs

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"hash/maphash"
	"strings"

	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/textfile"
)

// secrets caches parsed certificates, keys and CA files, keyed by a digest of their contents. A reload therefore parses
// only the files that have changed, and backends with the same CA share one x509.CertPool. The entries never change.
type secrets struct {
	pairs map[pairID]*namedPair
	pools map[[32]byte]*x509.CertPool
	lists map[[32]byte]*certfile.CRLs
}

// pairID is a fast hash of a certificate and its key, valid only within this process. Every reload hashes all
// certificates, and with SHA-256 that would take most of the reload's time.
type pairID [2][2]uint64

var seeds = [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}

func fingerprint(content []byte) [2]uint64 {
	return [2]uint64{maphash.Bytes(seeds[0], content), maphash.Bytes(seeds[1], content)}
}

// namedPair is a certificate with its chain, its key and its names. It does not keep the
// Leaf, which is rarely needed and twice as large as everything else.
type namedPair struct {
	tls.Certificate
	names     []string // lower case; a wildcard begins with *; IP addresses are last
	temporary bool     // a self-signed placeholder, used until a CA has issued the real certificate
}

func newNamedPair(c tls.Certificate) *namedPair {
	p := &namedPair{Certificate: c, temporary: c.Leaf.Subject.CommonName == config.NotIssued}
	for _, name := range c.Leaf.DNSNames {
		p.names = append(p.names, strings.ToLower(name))
	}
	if len(p.names) == 0 && c.Leaf.Subject.CommonName != "" {
		p.names = []string{strings.ToLower(c.Leaf.Subject.CommonName)}
	}
	for _, ip := range c.Leaf.IPAddresses {
		p.names = append(p.names, ip.String())
	}
	p.Leaf = nil
	return p
}

// withLeaf returns a copy of c with its Leaf.
func withLeaf(c *tls.Certificate) *tls.Certificate {
	copied := *c
	if copied.Leaf == nil {
		copied.Leaf, _ = x509.ParseCertificate(copied.Certificate[0]) // cannot fail: it was parsed before
	}
	return &copied
}

// Files holds one configuration's certificate, key and CA files, and parses them on demand.
type Files struct {
	Files        map[string][]byte
	digests      map[string][32]byte // by file name
	old, current secrets
}

// NewFiles returns a Files for the given file contents. Files that were parsed for the previous configuration are not
// parsed again.
func (st *State) NewFiles(files map[string][]byte) *Files {
	st.mu.Lock()
	defer st.mu.Unlock()
	current := secrets{make(map[pairID]*namedPair, len(st.secrets.pairs)), map[[32]byte]*x509.CertPool{}, map[[32]byte]*certfile.CRLs{}}
	return &Files{files, map[string][32]byte{}, st.secrets, current}
}

// Keep saves the files that r has parsed, so that the next configuration can reuse them.
func (st *State) Keep(r *Files) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.secrets = r.current
}

// pair returns a certificate with its chain and key.
func (r *Files) pair(f config.CertificateFiles) (*namedPair, error) {
	cert, key := f.Files()
	for _, name := range []string{cert, key} {
		if len(r.Files[name]) == 0 {
			return nil, fmt.Errorf("certificate file %s is empty or missing", config.FileTitle(name))
		}
	}
	id := pairID{fingerprint(r.Files[cert]), fingerprint(r.Files[key])}
	found := r.current.pairs[id]
	if found == nil {
		found = r.old.pairs[id]
	}
	if found == nil {
		parsed, err := tls.X509KeyPair(textfile.Decode(r.Files[cert]), textfile.Decode(r.Files[key]))
		if err != nil {
			return nil, fmt.Errorf("certificate %s with key %s: %w", config.FileTitle(cert), config.FileTitle(key), err)
		}
		found = newNamedPair(parsed)
	}
	r.current.pairs[id] = found
	return found, nil
}

// pool returns the CA certificates of a file, which must have some.
func (r *Files) pool(name string) (*x509.CertPool, error) {
	found := r.parsePool(name)
	if found.Equal(x509.NewCertPool()) {
		if name == config.SystemCAs {
			name = "of the system"
		}
		return nil, fmt.Errorf("CA file %s holds no certificate", name)
	}
	return found, nil
}

// parsePool returns the valid certificates of a file. The result is never nil, which would stand for the system's CAs.
func (r *Files) parsePool(name string) *x509.CertPool {
	id := r.Digest(name)
	found := r.current.pools[id]
	if found == nil {
		found = r.old.pools[id]
	}
	if found == nil {
		found = x509.NewCertPool()
		found.AppendCertsFromPEM(textfile.Decode(r.Files[name]))
	}
	r.current.pools[id] = found
	return found
}

// revoked parses the revocation lists in the named file, and returns the revoked certificates. cas names the file with
// the CAs that must have signed the lists.
func (r *Files) revoked(name, cas string) (found *certfile.CRLs, err error) {
	id := r.Digest(name, cas)
	found = r.current.lists[id]
	if found == nil {
		found = r.old.lists[id]
	}
	if found == nil {
		if found, err = certfile.ParseCRLs(r.Files[name], r.Files[cas]); err != nil {
			return nil, fmt.Errorf("%s %w", name, err)
		}
	}
	r.current.lists[id] = found
	return found, nil
}

// Digest returns a digest of the contents of the named files.
func (r *Files) Digest(names ...string) [32]byte {
	h := sha256.New()
	for _, name := range names {
		digest, known := r.digests[name]
		if !known {
			digest = sha256.Sum256(r.Files[name])
			if present := config.Present(r.Files, name); present != name {
				digest = sha256.Sum256(append(digest[:], r.Files[present]...))
			}
			r.digests[name] = digest
		}
		h.Write(digest[:])
	}
	return [32]byte(h.Sum(nil))
}
