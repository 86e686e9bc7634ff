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

	"github.com/google/renameio/v2"

	"github.com/cirque-lb/lb/internal/steering"
)

// Every holder of the cluster key can publish records, but only in its own name: each
// member signs its records with a key of its own, and its peers pin this key to the name
// when they first see it. A MAC would not do, because most records reach a node through
// others, and a shared secret would let every receiver forge them.
//
// A pinned name accepts another key (a reinstalled host) only after the name has been
// unused for the reclaim time.

// identity is the key of this node and the sequence of its signatures.
type identity struct {
	file string
	key  ed25519.PrivateKey
	seq  uint64 // of the last signature: starts of the node in the upper bits, a count below
	pins map[string]pin
}

// pin is the key that belongs to a name.
type pin struct {
	Key []byte `json:"key"`
	// Seq is the highest number received in signed metadata. Lower ones are replays.
	Seq uint64 `json:"-"`
	// Member is set unless the node has left. Missed is the first start of this node after their last contact. See Roster.
	Member bool      `json:"member,omitempty"`
	Missed time.Time `json:"missed,omitzero"`
	Life   uint64    `json:"life,omitempty"` // number of its starts, at their last contact
	// Gossip is where this node dials the member after a reboot, even if Options.Join does not name it.
	Gossip netip.AddrPort `json:"gossip,omitzero"`

	verified [sha256.Size]byte // hash of that metadata, with its context
}

// keptIdentity is the content of the identity file.
type keptIdentity struct {
	Seed []byte         `json:"seed"`
	Life uint64         `json:"life"` // number of starts, so that a record is newer than those of all earlier starts
	Pins map[string]pin `json:"pins"`
}

const lifeBits = 24 // 40 bits remain for the starts

// newIdentity reads the identity file and begins another life. If the file is unusable, the
// error says why, and the returned identity has a new key.
func newIdentity(file string) (*identity, error) {
	id := &identity{file: file, pins: map[string]pin{}}
	var kept keptIdentity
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
		kept = keptIdentity{}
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

// begin saves the new number of starts before the first signature. It does not wait for the
// disk: after a power failure peers still have the highest number.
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

// text returns the content of the file.
func (id *identity) text() []byte {
	return plainJSON(keptIdentity{id.key.Seed(), id.seq >> lifeBits, id.pins})
}

// saveIdentity saves the key, the number of starts and the pins if they changed. A lost
// save does no harm, because peers have the highest number.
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
		err = renameio.WriteFile(file, text, 0o600) // the file holds a private key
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

// beyond raises the sequence above seq, because a peer has seen a higher number than this
// node remembers.
func (id *identity) beyond(seq uint64) {
	if seq > id.seq && seq < 1<<62 {
		id.seq = (seq>>lifeBits + 1) << lifeBits
	}
}

// A sealed text is a JSON object whose last member is the signature of the bytes before it.
// Readers without support for signatures can parse it, and readers that do not know every
// member can still verify it.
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

// errForged reports a record that another member signed.
var errForged = errors.New("it is not signed by the key of that name")

// vouch decides whether key belongs to name, and pins it. free is how long the name has
// been unused. The caller holds the cluster's mu.
func (c *Cluster) vouch(name string, key []byte, free time.Duration) (first bool, err error) {
	id := c.identity
	known, pinned := id.pins[name]
	switch {
	case pinned && bytes.Equal(known.Key, key):
		return false, nil
	case pinned && free < c.reclaim:
		return false, errForged
	case !pinned && len(id.pins) >= maxMember && !c.forgetName():
		return false, errors.New("more names than can be remembered")
	}
	id.pins[name] = pin{Key: bytes.Clone(key)}
	c.pinsChanged = true
	delete(c.records, name) // records of the previous holder
	return true, nil
}

// forgetName removes the name that has been unused for longest, with its records. Otherwise
// short-lived hosts would use up the room for names.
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

// unforged removes the epochs with which one member could redirect the flows of another: new
// epochs in which a live member has another address than in its signed metadata. Members may
// change the weights and the presence of others, because each member corrects its own entry by
// the next epoch. The check therefore skips the entry of this node: it accepts the epoch and
// replaces it.
func (c *Cluster) unforged(epochs []steering.Epoch) (rest []steering.Epoch, err error) {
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
