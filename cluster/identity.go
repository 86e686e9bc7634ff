package cluster

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/atomicfile"
	"github.com/cirque-lb/lb/internal/steering"
)

// Every node that has the cluster key can publish records, but only in its own name. To enforce this, each member signs
// its records with its own signing key. When a peer first sees that key, it ties the key to the member's name. This is
// called pinning the key.
//
// A MAC would not do, because most records are relayed by other nodes. Every receiver would need the MAC's secret, and
// could then forge records.
//
// A reinstalled host comes back with its old name but a new key. Peers accept the new key only after the name has been
// unused for a while (Cluster.reclaim).

// identity holds this node's signing key and sequence number, and the keys that it has pinned for its peers.
type identity struct {
	file string
	key  ed25519.PrivateKey
	// seq is the sequence number of the last signature. Its upper bits count the node's starts, and the lower lifeBits
	// count the signatures since the last start.
	seq  uint64
	pins map[string]pin
}

// pin ties a member's name to its public key.
type pin struct {
	Key []byte `json:"key"`
	// Seq is the highest sequence number seen in the peer's signed metadata. Metadata with a lower number is a replay.
	Seq uint64 `json:"-"`
	// After this node restarts, Roster uses the next two fields to list peers that have not reappeared. Member is true
	// until the peer leaves the cluster. Missed is the time since which the peer has been missing. It is set when this
	// node starts, is kept across further restarts, and is cleared when the peer reappears.
	Member bool      `json:"member,omitempty"`
	Missed time.Time `json:"missed,omitzero"`
	Life   uint64    `json:"life,omitempty"` // how many times the peer had started when it was last heard from
	// Gossip is where this node dials the member after a reboot, even if Options.Join does not name it.
	Gossip netip.AddrPort `json:"gossip,omitzero"`

	// verified is the hash of the last metadata that passed verification, including its signature context.
	verified [sha256.Size]byte
}

// savedIdentity is the content of the identity file.
type savedIdentity struct {
	Seed []byte         `json:"seed"`
	Life uint64         `json:"life"` // counts starts, so that sequence numbers keep rising across restarts
	Pins map[string]pin `json:"pins"`
}

// lifeBits is how many low bits of a sequence number count signatures. The upper 40 bits count how often the node has
// started.
const lifeBits = 24

// newIdentity reads the identity file and increments the number of starts. If the file is unusable, the error says why,
// and the returned identity has a new key.
func newIdentity(file string) (*identity, error) {
	id := &identity{file: file, pins: map[string]pin{}}
	var kept savedIdentity
	text, err := os.ReadFile(file)
	switch {
	case file == "" || errors.Is(err, fs.ErrNotExist):
		err = nil
	case err == nil:
		if err = json.Unmarshal(text, &kept); err == nil && len(kept.Seed) != ed25519.SeedSize {
			err = errors.New("the file has no key")
		}
		if err != nil {
			_ = os.Rename(file, file+".corrupt") // the file is kept only for diagnosis
		}
	}
	if err != nil {
		err = fmt.Errorf("read %s: %w; peers accept the new identity some time after the old one has left", file, err)
		kept = savedIdentity{}
	}
	if len(kept.Seed) == 0 {
		_, private, _ := ed25519.GenerateKey(nil) // it never returns an error
		kept.Seed = private.Seed()
	}
	id.key = ed25519.NewKeyFromSeed(kept.Seed)
	for name, p := range kept.Pins {
		if now := time.Now(); p.Member && (p.Missed.IsZero() || p.Missed.After(now)) {
			p.Missed = now
		}
		if len(p.Key) == ed25519.PublicKeySize {
			id.pins[name] = p
		}
	}
	id.seq = (kept.Life + 1) << lifeBits
	return id, errors.Join(err, id.begin())
}

// begin writes the identity file, to record that this node has started once more. Call it before signing anything. The
// file is not synced, so a power failure may lose the write. The node then learns its highest sequence number from its
// peers.
func (id *identity) begin() error {
	if id.file == "" {
		return nil
	}
	err := os.MkdirAll(filepath.Dir(id.file), 0o700)
	if err == nil {
		err = os.WriteFile(id.file+".next", id.text(), 0o600)
	}
	if err == nil {
		err = os.Rename(id.file+".next", id.file)
	}
	return err
}

// text returns the content of the identity file.
func (id *identity) text() []byte {
	return plainJSON(savedIdentity{id.key.Seed(), id.seq >> lifeBits, id.pins})
}

// saveIdentity saves the key, the number of starts and the pins if they have changed. A lost write does no harm,
// because the peers remember this node's highest sequence number.
func (c *Cluster) saveIdentity() {
	c.mu.Lock()
	file := c.identity.file
	if !c.pinsChanged || file == "" {
		c.mu.Unlock()
		return
	}
	text := c.identity.text()
	c.pinsChanged = false
	c.mu.Unlock()
	err := os.MkdirAll(filepath.Dir(file), 0o700)
	if err == nil {
		err = atomicfile.Write(file, text, 0o600) // the file holds a private key
	}
	if err != nil {
		c.options.Log.Error("the identity of this node will not survive a restart", "file", file, "error", err)
	}
}

func (id *identity) public() []byte { return id.key.Public().(ed25519.PublicKey) }

// next returns the next sequence number.
func (id *identity) next() uint64 {
	id.seq++
	return id.seq
}

// raiseAbove makes this node's sequence number greater than seq. It is called when a peer has seen a higher number than
// this node remembers.
func (id *identity) raiseAbove(seq uint64) {
	if seq > id.seq && seq < 1<<62 {
		id.seq = (seq>>lifeBits + 1) << lifeBits
	}
}

// A sealed text is a JSON object whose last field is a signature over all preceding bytes, for example
// {"a":1,"s":"SIGNATURE"}. Any JSON parser can read a sealed text, and a reader can verify the signature without
// knowing all the fields.
const (
	sealBegins = `,"s":"`
	sealEnds   = `"}`
)

var sealText = base64.RawURLEncoding

func sealLength() int {
	return len(sealBegins) + sealText.EncodedLen(ed25519.SignatureSize) + len(sealEnds)
}

// seal signs a non-empty JSON object. The context keeps a signature from being valid for
// another purpose.
func (id *identity) seal(context string, object []byte) []byte {
	body := object[:len(object)-1] // without the closing brace
	signature := ed25519.Sign(id.key, signed(context, body))
	return slices.Concat(body, []byte(sealBegins), []byte(sealText.EncodeToString(signature)), []byte(sealEnds))
}

// sealedBy reports whether key signed the text in this context.
func sealedBy(key []byte, context string, text []byte) bool {
	at := len(text) - sealLength()
	if at < 1 || len(key) != ed25519.PublicKeySize {
		return false
	}
	body, seal := text[:at], text[at:]
	signature, begins := bytes.CutPrefix(seal, []byte(sealBegins))
	signature, ends := bytes.CutSuffix(signature, []byte(sealEnds))
	raw, err := sealText.DecodeString(string(signature))
	return begins && ends && err == nil && ed25519.Verify(key, signed(context, body), raw)
}

func signed(context string, body []byte) []byte {
	return slices.Concat([]byte(context), []byte{0}, body)
}

// errForged reports a record that was not signed by the member whose name it carries.
var errForged = errors.New("it is not signed by the key of that name")

// pinKey ties a public key to a node name, or returns an error if the key may not use that name. `free` is how long the
// name has been unused. `first` is true if the key was not pinned before. The caller holds the cluster's mu.
func (c *Cluster) pinKey(name string, key []byte, free time.Duration) (first bool, err error) {
	id := c.identity
	known, pinned := id.pins[name]
	switch {
	case pinned && bytes.Equal(known.Key, key):
		return false, nil
	case pinned && free < c.reclaim:
		return false, errForged
	case !pinned && len(id.pins) >= maxMembers && !c.forgetName():
		return false, errors.New("too many node names to remember")
	}
	id.pins[name] = pin{Key: bytes.Clone(key)}
	c.pinsChanged = true
	delete(c.records, name) // drop the records that the name's previous owner published
	return true, nil
}

// forgetName removes the name that has been unused for longest, with its records. If names were never removed,
// short-lived hosts would eventually reach the limit on names.
func (c *Cluster) forgetName() bool {
	oldest, longest := "", c.reclaim
	for name := range c.identity.pins {
		if free := c.freeFor(name); free >= longest && name != c.view.self.Name {
			oldest, longest = name, free
		}
	}
	if oldest == "" {
		return false
	}
	delete(c.identity.pins, oldest)
	delete(c.records, oldest)
	return true
}

// freeFor returns how long a name has been unused, as far as this node knows.
func (c *Cluster) freeFor(name string) time.Duration {
	since := c.opened
	if p, known := c.view.peers[name]; known {
		if p.alive() {
			return 0
		}
		since = p.since
	}
	return time.Since(since)
}

// withoutForged returns the epochs that are not forged. A new epoch counts as forged if it lists a live member at the
// wrong address, that is, not at the address in the member's signed metadata. Such an epoch could redirect the member's
// flows.
//
// Other changes are allowed: a node may add a member, remove it, or change its weight. This is safe because the
// affected member can correct its entry in the next epoch. Likewise, if an epoch has a wrong entry for this node, this
// node accepts the epoch and then creates a corrected one.
func (c *Cluster) withoutForged(epochs []steering.Epoch) (rest []steering.Epoch, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range epochs {
		if name, forged := c.forgedLocked(e); forged {
			err = fmt.Errorf("epoch %d@%s has %s at another address: %w", e.Counter, e.Origin, name, errForged)
			continue
		}
		rest = append(rest, e)
	}
	return rest, err
}

func (c *Cluster) forgedLocked(e steering.Epoch) (name string, forged bool) {
	v := c.view
	if e.Compare(v.current()) < 0 {
		return "", false
	}
	for _, m := range e.Members {
		p := v.peers[m.Name]
		if _, signs := c.identity.pins[m.Name]; signs && p.alive() && m.Boot == p.Boot && m.Address != p.Address {
			return m.Name, true
		}
	}
	return "", false
}
