package override

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cirque-lb/lb/internal/api"
)

// A table is published as compressed JSON in pieces. The checksum of gzip rejects pieces of different versions.
const (
	tablePart  = "overrides/%d"
	pieceSize  = 60 << 10 // bytes; gossip limits a record to 64 KiB
	maxPieces  = 12
	maxDecoded = 16 << 20 // bytes of JSON
)

// publishers is the number of nodes that publish a table. A reinstalled node cannot read the record of its earlier
// identity, which its peers may still count as living.
const publishers = 2

// Gossip exchanges records with the other nodes, like cluster.Cluster.
type Gossip interface {
	Roster() []api.Peer
	Publish(part string, body []byte, lazy bool) error
	Records(part string) []api.GossipRecord
}

// offer is the table that another node publishes.
type offer struct {
	encoded []byte
	table   table
}

// exchange merges the tables of the other nodes, ends the overrides of removed backends, and publishes the result.
func (c *Controller) exchange() {
	c.exchanging.Lock()
	defer c.exchanging.Unlock()
	fresh := c.receive()
	var peers []peer
	collects := c.State().replica.hasEnding()
	if collects {
		peers = c.peers()
	}
	if len(fresh) > 0 || collects {
		c.report(c.update(c.o.Now(), func(r *replica) {
			for _, t := range fresh {
				r.Table = r.Table.merge(t)
			}
			if collects {
				r.collect(peers)
			}
			if collects && c.config != nil { // update holds mu
				r.retain(peers, c.shared)
			}
		}))
	}
	if c.o.Cluster == nil {
		return
	}
	if err := c.publishTable(c.State().replica.Table); err != nil {
		c.o.Log.Error("send the overrides of backends to the other nodes", "err", err)
	}
}

// receive updates c.tables, and returns the new ones. It ignores dead nodes, because their records stay
// for longer than a table remembers its writers.
func (c *Controller) receive() (fresh []table) {
	if c.o.Cluster == nil {
		return nil
	}
	encoded := map[string][]byte{}
	for i, more := 0, true; i < maxPieces && more; i++ {
		more = false
		for _, r := range c.o.Cluster.Records(fmt.Sprintf(tablePart, i)) {
			if r.Alive && r.Member != c.o.Node && len(encoded[r.Member]) == i*pieceSize {
				encoded[r.Member] = append(encoded[r.Member], r.Body...)
				more = more || len(r.Body) == pieceSize
			}
		}
	}
	old := c.tables
	c.tables = map[string]offer{}
	for name, text := range encoded {
		if bytes.Equal(text, old[name].encoded) {
			c.tables[name] = old[name]
			continue
		}
		t, err := decode(text)
		if c.tables[name] = (offer{text, t}); err == nil { // else a piece is on its way
			fresh = append(fresh, t)
		}
	}
	return fresh
}

// publishTable publishes the table unless enough other living nodes publish an equal one. So a change costs a few
// large records, not one per node. Of too many publishers, those with the lowest names remain.
func (c *Controller) publishTable(t table) error {
	publishes, others := c.published != nil && c.published.equal(t), 0
	for name, o := range c.tables {
		if (!publishes || name < c.o.Node) && o.table.equal(t) {
			others++
		}
	}
	needed := len(t.Writers) > 0 && others < publishers
	if needed && publishes || !needed && c.published == nil {
		return nil
	}
	var text []byte
	if c.published = nil; needed {
		c.published, text = &t, encode(t)
	}
	if len(text) > maxPieces*pieceSize {
		return fmt.Errorf("%d overrides need %d bytes, at most %d are possible: cancel some", len(t.Marks), len(text), maxPieces*pieceSize)
	}
	var errs []error
	for i := range maxPieces {
		var piece []byte
		if len(text) > i*pieceSize {
			piece = text[i*pieceSize : min(len(text), (i+1)*pieceSize)]
		}
		errs = append(errs, c.o.Cluster.Publish(fmt.Sprintf(tablePart, i), piece, false))
	}
	return errors.Join(errs...)
}

func encode(t table) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	if err := errors.Join(json.NewEncoder(w).Encode(t), w.Close()); err != nil {
		panic(err) // a table always encodes, and a buffer accepts every write
	}
	return b.Bytes()
}

func decode(text []byte) (t table, err error) {
	r, err := gzip.NewReader(bytes.NewReader(text))
	if err != nil {
		return table{}, err
	}
	r.Multistream(false) // a piece of an earlier, longer table may follow
	if text, err = io.ReadAll(io.LimitReader(r, maxDecoded)); err == nil {
		err = json.Unmarshal(text, &t)
	}
	if err != nil {
		return table{}, err
	}
	invalid := func(m mark) bool {
		return m.Number == 0 || !t.received(m.dot) || m.Weight < 0 || m.Weight > api.MaxWeight
	}
	if slices.ContainsFunc(t.Marks, invalid) || !slices.IsSortedFunc(t.Marks, byDot) || t.clock() >= 1<<62 {
		return table{}, errors.New("invalid marks")
	}
	return t, nil
}
