package cluster

import (
	"bytes"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/gossip"
)

// Key is the secret of a cluster. It encrypts gossip. All other secrets are derived from the key: the seed of the flow
// hash, the tags in tunnel packets, and the secrets for TLS session tickets, the shared HTTP cache and obtained
// certificates.
type Key [32]byte

// NewKey returns a random key.
func NewKey() Key {
	var k Key
	rand.Read(k[:]) // it never returns an error
	return k
}

// String returns the key in hex, as in key_file. The result must be kept secret.
func (k Key) String() string { return hex.EncodeToString(k[:]) }

// ParseKeys reads a key_file: one or two keys in hex, one per line. It skips blank lines
// and lines that begin with #.
func ParseKeys(file []byte) ([]Key, error) {
	var keys []Key
	number := 0
	for line := range bytes.Lines(file) {
		number++
		line = bytes.TrimSpace(line)
		if len(line) == 0 || line[0] == '#' {
			continue
		}
		var k Key
		if n, err := hex.Decode(k[:], line[:min(len(line), 2*len(k))]); err != nil || n != len(k) || len(line) != 2*len(k) {
			return nil, fmt.Errorf("line %d: a key is 64 hexadecimal digits, "+
				"this line has something else (create a key with lbctl cluster key new)", number)
		}
		if len(keys) == 2 {
			return nil, fmt.Errorf("line %d: the file has a third key, but it may hold at most two", number)
		}
		keys = append(keys, k)
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("the file has no key (create one with lbctl cluster key new)")
	}
	return keys, nil
}

// Seed returns the seed of the flow hash, which is secret and the same on all nodes. The seed is derived from the
// cluster's original key and survives key rotation, which would otherwise move every row, node by node. Joining nodes
// receive the seed by encrypted gossip before they are Synced.
func (c *Cluster) Seed() [16]byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view.seed
}

// seed returns the seed for a new cluster with these options. Without a key, which is allowed only on loopback, the
// seed is derived from the cluster's name.
func (o Options) seed() [16]byte {
	if len(o.Keys) == 0 {
		return [16]byte(derive([]byte(o.Name), "lb flow seed, no key", 16))
	}
	return [16]byte(derive(o.Keys[0][:], "lb flow seed", 16))
}

// Tags returns the tags that authenticate tunnel packets, one for each key, in the order of Keys. Without a key there
// are no tags, and tunnel packets are rejected.
func (c *Cluster) Tags() []uint32 {
	var tags []uint32
	for _, k := range c.Keys() {
		tags = append(tags, binary.BigEndian.Uint32(derive(k[:], "lb encapsulation tag", 4)))
	}
	return tags
}

// CacheSecrets returns one secret for each key, in the order of Keys. The nodes of a shared HTTP cache authenticate
// each other with these secrets. Without a key, which is allowed only on loopback, the secret is derived from the
// cluster's name.
func (c *Cluster) CacheSecrets() [][]byte { return c.secrets("lb shared cache") }

// CertificateSecrets returns the secrets that encrypt the certificates and private keys that the nodes share, in the
// order of Keys.
func (c *Cluster) CertificateSecrets() [][]byte { return c.secrets("lb certificates") }

// FileSecrets returns the secrets that encrypt the shared configuration's files in the store, in the order of Keys.
func (c *Cluster) FileSecrets() [][]byte { return c.secrets("lb shared files") }

// StoreSecrets returns the secrets from which the store's TLS identities are derived, in the order of Keys.
func (c *Cluster) StoreSecrets() [][]byte { return c.secrets("lb store") }

func (c *Cluster) secrets(use string) [][]byte {
	var secrets [][]byte
	for _, k := range c.Keys() {
		secrets = append(secrets, derive(k[:], use, 32))
	}
	if secrets == nil {
		secrets = append(secrets, derive([]byte(c.options.Name), use, 32))
	}
	return secrets
}

// Keys returns the current keys. The first one encrypts, all of them decrypt.
func (c *Cluster) Keys() []Key {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.options.Keys)
}

// SetKeys replaces the keys at run time. The seed of the flow hash does not change.
func (c *Cluster) SetKeys(keys []Key) error {
	ring := c.gossip.keyring
	if ring == nil || len(keys) == 0 {
		return errors.New("adding the first key or removing the last one requires a restart")
	}
	for _, k := range keys {
		if err := ring.AddKey(bytes.Clone(k[:])); err != nil {
			return fmt.Errorf("add a key: %w", err)
		}
	}
	if err := ring.UseKey(keys[0][:]); err != nil {
		return fmt.Errorf("use a key: %w", err)
	}
	for _, k := range slices.Clone(ring.GetKeys()) { // RemoveKey changes the slice
		if !slices.Contains(keys, Key(k)) {
			if err := ring.RemoveKey(k); err != nil {
				return fmt.Errorf("remove a key: %w", err)
			}
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.options.Keys = slices.Clone(keys)
	return c.publishKeys()
}

// keysTopic publishes the names of each member's keys. A name does not reveal its key.
var keysTopic = gossip.Topic[[]string]{Spec: gossip.Keys}

// lockedCluster is a gossip.Publisher for callers that already hold mu.
type lockedCluster struct{ c *Cluster }

func (l lockedCluster) Publish(name string, body []byte, lazy bool) error {
	return l.c.publishLocked(name, body, lazy)
}

// KeyRing lists the names of a member's keys; the first one encrypts.
type KeyRing struct {
	Member string
	Alive  bool
	Names  []string
}

func (c *Cluster) publishKeys() error {
	var names []string
	for _, k := range c.options.Keys {
		names = append(names, k.Name())
	}
	return keysTopic.Publish(lockedCluster{c}, names)
}

// KeyRings returns the keys of all members, sorted by member.
func (c *Cluster) KeyRings() []KeyRing {
	var all []KeyRing
	for _, m := range keysTopic.Read(c) {
		all = append(all, KeyRing{m.Member, m.Alive, m.Value})
	}
	return all
}

// Name identifies a key without revealing it.
func (k Key) Name() string { return hex.EncodeToString(derive(k[:], "lb key name", 4)) }

// TicketSecret returns the secret for TLS session tickets. The secret is the same on all nodes, so a client can resume
// a session on another node.
func (k Key) TicketSecret() []byte { return derive(k[:], "lb session tickets", 32) }

func derive(secret []byte, use string, n int) []byte {
	out, err := hkdf.Key(sha256.New, secret, nil, use, n)
	if err != nil {
		panic(err) // HKDF fails only if n exceeds 255 times the hash size
	}
	return out
}
