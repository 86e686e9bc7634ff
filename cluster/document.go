package cluster

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/state"
)

// The shared configuration is a last-writer-wins register, ordered by (counter, node). Each
// member publishes a record of the version that it has. A member with an older version, or
// none, requests the newest one over TCP. The author signs a version, and other members
// forward it unchanged, so no member can edit in the name of another.
const (
	maxText      = 16 << 20 // bytes of a configuration
	maxHeader    = 16 << 10
	maxLosses    = 8 // lost versions that a member still offers
	maxStored    = 16
	holdingsPart = "document"
	fetchAgain   = time.Second
	maxCounter   = 1 << 62
)

// header is the signed description of a version.
type header struct {
	Generation state.Generation   `json:"generation"`
	Past       []state.Generation `json:"past,omitempty"`
	Time       time.Time          `json:"time"`
	By         string             `json:"by"`
	Action     string             `json:"action"`
	Sum        []byte             `json:"sum"` // SHA-256 of the text
	Key        []byte             `json:"key"` // public key of the author
}

// holdings is the record of the versions that a member has.
type holdings struct {
	Has  versionID   `json:"has"`
	Lost []versionID `json:"lost,omitempty"` // versions that lost to Has or to an earlier one
}

// versionID identifies a version of the configuration.
type versionID struct {
	Generation state.Generation `json:"g"`
	Digest     string           `json:"d"`
}

func (h versionID) compare(o versionID) int {
	return cmp.Or(h.Generation.Compare(o.Generation), cmp.Compare(h.Digest, o.Digest))
}

func versionIDOf(d state.Document) versionID { return versionID{d.Generation, d.Digest()} }

// documentRequest requests a version for the member From.
type documentRequest struct {
	From string `json:"f"`
	versionID
}

// register holds the versions on this node. The cluster's mu guards it.
type register struct {
	newest    state.Document            // is zero until the node has a document
	lost      []versionID               // newest first
	stored    map[string]state.Document // by digest: versions that peers can request
	order     []string                  // digests in stored, oldest first
	reported  map[string]bool           // lost versions that were reported, by digest
	reports   []state.Document          // lost versions that Losses has not returned yet
	requested map[string]time.Time
}

func newRegister() register {
	return register{stored: map[string]state.Document{}, reported: map[string]bool{}, requested: map[string]time.Time{}}
}

// Seal signs a version that this node created.
func (c *Cluster) Seal(d state.Document) state.Document {
	sum := sha256.Sum256(d.Text)
	d.Past = d.Past[:min(len(d.Past), state.MaxPast)]
	c.mu.Lock()
	defer c.mu.Unlock()
	d.Seal = string(c.identity.seal(c.context("document"), plainJSON(header{
		d.Generation, d.Past, d.Time, shorten(d.By), shorten(d.Action), sum[:], c.identity.public(),
	})))
	return d
}

func shorten(s string) string { return s[:min(len(s), 256)] }

// Offer publishes a sealed version: an edit on this node, or the version that it saved
// before a restart. A version that is older than the cluster's counts as lost.
func (c *Cluster) Offer(d state.Document) error {
	d, err := openDocument(d.Seal, d.Text)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.apply(d)
	return nil
}

// Document returns the newest version on this node, or false if there is none.
func (c *Cluster) Document() (state.Document, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.documents.newest, !c.documents.newest.Generation.IsZero()
}

// Losses returns the versions that lost to a concurrent edit, on this node or another, since
// the last call.
func (c *Cluster) Losses() []state.Document {
	c.mu.Lock()
	defer c.mu.Unlock()
	lost := c.documents.reports
	c.documents.reports = nil
	return lost
}

// Counter returns the highest counter of a version that any member has. A new edit needs a
// higher one.
func (c *Cluster) Counter() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	highest := c.documents.newest.Generation.Counter
	for _, parts := range c.records {
		if cl, err := readHoldings(parts[holdingsPart].Body); err == nil {
			highest = max(highest, cl.Has.Generation.Counter)
		}
	}
	return highest
}

// apply adds a valid version to the register.
func (c *Cluster) apply(d state.Document) {
	r := &c.documents
	had := r.newest
	r.put(d)
	switch order := d.Compare(had); {
	case order == 0:
	case order > 0:
		r.newest = d
		if !had.Generation.IsZero() && !d.Follows(had.Generation) {
			c.lose(had)
		}
	case !had.Follows(d.Generation) || had.Generation == d.Generation:
		c.lose(d)
	}
	c.publishHoldingsLocked()
	signal(c.changed)
}

// lose records a version that lost to a concurrent edit.
func (c *Cluster) lose(d state.Document) {
	r := &c.documents
	if r.reported[d.Digest()] {
		return
	}
	if len(r.reported) > maxMember {
		clear(r.reported)
	}
	r.reported[d.Digest()] = true
	r.lost = slices.Insert(r.lost, 0, versionIDOf(d))
	r.lost = r.lost[:min(len(r.lost), maxLosses)]
	r.reports = append(r.reports, d)
	if len(r.reports) > maxStored {
		r.reports = r.reports[1:]
	}
	c.count.lost.Add(1)
}

func (r *register) put(d state.Document) {
	digest := d.Digest()
	if _, there := r.stored[digest]; there {
		return
	}
	r.stored[digest] = d
	r.order = append(r.order, digest)
	for len(r.order) > maxStored {
		oldest := r.order[0]
		r.order = r.order[1:]
		if oldest == r.newest.Digest() {
			r.order = append(r.order, oldest)
			continue
		}
		delete(r.stored, oldest)
	}
}

// publishHoldingsLocked publishes the versions that this node has.
func (c *Cluster) publishHoldingsLocked() {
	r := &c.documents
	r.lost = slices.DeleteFunc(slices.Clone(r.lost), func(h versionID) bool { return r.stored[h.Digest].Seal == "" }) // the text is gone, so peers could not fetch it
	// It fails only beyond maxParts.
	_ = c.publishLocked(holdingsPart, plainJSON(holdings{versionIDOf(r.newest), r.lost}), false)
}

func readHoldings(body []byte) (cl holdings, err error) {
	if err := json.Unmarshal(body, &cl); err != nil {
		return cl, err
	}
	if cl.Has.Generation.Counter >= maxCounter || len(cl.Lost) > maxLosses {
		return cl, errors.New("its counter or its number of losses is out of range")
	}
	return cl, nil
}

// recordChanged wakes the fetcher if the record is about versions of the configuration.
func (c *Cluster) recordChanged(_, part string) {
	if part == holdingsPart {
		signal(c.fetch)
	}
}

// documentRequests returns a request for each version that this node lacks, addressed to
// one member that has it. more reports whether any version is still missing.
func (c *Cluster) documentRequests() (letters []letter, more bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := &c.documents
	now := time.Now()
	has := versionIDOf(r.newest)
	request := func(h versionID, p peer) {
		more = true
		if now.Sub(r.requested[h.Digest]) < fetchAgain {
			return
		}
		r.requested[h.Digest] = now
		letters = append(letters, letter{p.Name, p.gossip, encode(kindDocumentRequest, documentRequest{c.view.self.Name, h})})
	}
	if len(r.requested) > maxMember {
		clear(r.requested)
	}
	var newest versionID
	var holders []peer
	for name, parts := range c.records {
		p := c.view.peers[name]
		cl, err := readHoldings(parts[holdingsPart].Body)
		if err != nil || !p.alive() {
			continue
		}
		switch order := cl.Has.compare(newest); {
		case order > 0:
			newest, holders = cl.Has, []peer{p}
		case order == 0:
			holders = append(holders, p)
		}
		for _, h := range cl.Lost {
			if !r.reported[h.Digest] {
				request(h, p)
			}
		}
	}
	if newest.compare(has) > 0 {
		// A different holder each time, because gossip may reach a holder that TCP does
		// not.
		request(newest, holders[int(now.UnixNano()>>10)%len(holders)])
	}
	return letters, more
}

// documentFor returns the requested version, if this node has it.
func (c *Cluster) documentFor(w documentRequest) (d state.Document, to peer, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d, ok = c.documents.stored[w.Digest]
	to, known := c.view.peers[w.From]
	return d, to, ok && known
}

// receiveDocument verifies and applies a version from a peer.
func (c *Cluster) receiveDocument(d state.Document) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, here := c.documents.stored[d.Digest()]; here {
		return errReplayed
	}
	if err := c.verifyDocument(d); err != nil {
		return err
	}
	c.apply(d)
	return nil
}

// verifyDocument checks that the author signed a version. The key must be the one pinned to
// the author's name. A different key, from before the author was reinstalled, is valid if
// more than half of the living peers have this version.
func (c *Cluster) verifyDocument(d state.Document) error {
	h, err := openSeal(d)
	if err != nil {
		return err
	}
	author := h.Generation.Node
	key := c.identity.pins[author].Key
	if author == c.view.self.Name {
		key = c.identity.public()
	}
	if !sealedBy(h.Key, c.context("document"), []byte(d.Seal)) {
		return fmt.Errorf("document %s: %w", h.Generation, errForged)
	}
	if key == nil || bytes.Equal(h.Key, key) {
		return nil
	}
	if have, of := c.holders(versionIDOf(d)); 2*have <= of {
		return fmt.Errorf("document %s: %w", h.Generation, errForged)
	}
	return nil
}

// holders counts the living peers, and those of them that have a version.
func (c *Cluster) holders(h versionID) (have, of int) {
	for name, p := range c.view.peers {
		if !p.alive() {
			continue
		}
		of++
		if cl, err := readHoldings(c.records[name][holdingsPart].Body); err == nil && cl.Has == h {
			have++
		}
	}
	return have, of
}

// openSeal reads the seal of a document and checks it against the text.
func openSeal(d state.Document) (h header, err error) {
	if err := json.Unmarshal([]byte(d.Seal), &h); err != nil {
		return h, fmt.Errorf("read a document's seal: %w", err)
	}
	sum := sha256.Sum256(d.Text)
	switch g := h.Generation; {
	case g.Counter == 0 || g.Counter >= maxCounter || g.Node == "" || len(g.Node) > maxName || len(h.Past) > state.MaxPast:
		return h, fmt.Errorf("read a document: generation %s after %d", g, len(h.Past))
	case !bytes.Equal(sum[:], h.Sum):
		return h, fmt.Errorf("read document %s: its text is another one", g)
	}
	return h, nil
}

// encodeDocument returns the seal, a newline and the text.
func encodeDocument(d state.Document) []byte {
	return slices.Concat([]byte{kindDocument}, []byte(d.Seal), []byte{'\n'}, d.Text)
}

func decodeDocument(body []byte) (state.Document, error) {
	seal, text, _ := bytes.Cut(body[:min(len(body), maxText+maxHeader)], []byte{'\n'})
	if len(seal) > maxHeader || len(body) > maxText+maxHeader || len(text) > maxText {
		return state.Document{}, fmt.Errorf("document of %d bytes: %w", len(body), errOversized)
	}
	return openDocument(string(seal), bytes.Clone(text))
}

// openDocument returns the version that a seal and a text describe.
func openDocument(seal string, text []byte) (state.Document, error) {
	d := state.Document{Edition: state.Edition{Seal: seal}, Text: text}
	if len(text) > maxText || len(seal) > maxHeader {
		return d, fmt.Errorf("document of %d bytes: %w", len(text), errOversized)
	}
	h, err := openSeal(d)
	if err != nil {
		return d, err
	}
	d.Edition = state.Edition{Generation: h.Generation, Past: h.Past, Time: h.Time, By: h.By, Action: h.Action, Seal: seal}
	return d, nil
}
