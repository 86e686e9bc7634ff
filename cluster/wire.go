package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"

	"github.com/cirque-lb/lb/internal/steering"
)

// Messages between nodes: one byte for the kind, then JSON. Announcements travel as UDP
// gossip and stay far below its limit of 1400 bytes. Lists and epochs use TCP.
const (
	kindAnnounce     byte = 'a' // announcement: an epoch exists
	kindEpochRequest byte = 'q' // epochRequest: send the epochs that I lack
	kindEpochs       byte = 'e' // []steering.Epoch
	kindList         byte = 'l' // list, by push/pull only
	kindChallenge    byte = 'c' // no body; asks the receiver to send freshly signed metadata

	kindRecords       byte = 's' // signed records, one per line
	kindRecordID      byte = 'n' // recordID: a record exists
	kindRecordRequest byte = 'w' // recordRequest: send these records
	kindDigest        byte = 'h' // digest of all records of the sender
	kindRecordIDs     byte = 'N' // recordIDs: the reply to a digest that does not match
	kindGoodBye       byte = 'b' // goodBye
	kindDepartures    byte = 'L' // []departure

	kindDoubt     byte = 'd' // asks whether these nodes are alive
	kindObjection byte = 'D' // answers that these nodes are alive

	kindCall  byte = 'r' // callMessage: a request
	kindReply byte = 'R' // callMessage
)

// Protocol versions. Readers ignore unknown JSON fields and unknown message kinds, so a new version may add both. A
// version that changes the meaning of an existing name must raise oldestVersion. Nodes that run the new version then
// refuse to form a cluster with older nodes.
const (
	protocolVersion = 3
	oldestVersion   = 3 // the oldest version that this node accepts
)

var errVersion = errors.New("the nodes use incompatible versions of the gossip protocol; run the same version of lbd on all nodes")

// list is the message that nodes exchange in a push/pull. It brings a node up to date after a start or a long
// partition.
type list struct {
	Seed       []byte           `json:"seed"`
	SeedAgreed bool             `json:"seed_agreed"`
	Epochs     []steering.Epoch `json:"epochs"`

	From    string      `json:"from,omitempty"`
	Records []recordID  `json:"records,omitempty"`
	Left    []departure `json:"left,omitempty"` // only in a join
}

// goodBye carries the final metadata of a node that is leaving. It is sent by TCP, because UDP gossip may stop before
// spreading that metadata.
type goodBye struct {
	Member string `json:"m"`
	Meta   []byte `json:"a"`
}

// announcement reports that Holder has an epoch.
type announcement struct {
	Counter uint64 `json:"c"`
	Origin  string `json:"o"`
	Digest  uint64 `json:"d"`
	Holder  string `json:"h"`
}

func announce(e steering.Epoch, holder string) announcement {
	return announcement{e.Counter, e.Origin, e.Digest(), holder}
}

// epochRequest asks a peer for all epochs except those listed in the Have field.
type epochRequest struct {
	From string         `json:"f"`
	Have []announcement `json:"h"`
}

// metadata describes a node to its peers. It must fit into memberlist's limit of 512 bytes.
type metadata struct {
	Boot    steering.BootID `json:"b"`
	Address netip.Addr      `json:"a"`
	Weight  int             `json:"w"`
	Ready   bool            `json:"r,omitempty"`
	Leaving bool            `json:"l,omitempty"`
	View    uint16          `json:"v,omitempty"`
}

// signedMetadata is metadata with its key and signature.
type signedMetadata struct {
	metadata
	Version int    `json:"p,omitempty"`
	Seq     uint64 `json:"n,omitempty"`
	Key     []byte `json:"k,omitempty"`
}

func encode(kind byte, what any) []byte {
	body, err := json.Marshal(what)
	if err != nil {
		panic(err) // the types of this package always encode
	}
	return append([]byte{kind}, body...)
}

// decodeList reads a list. One invalid epoch invalidates the whole list.
func decodeList(body []byte) (l list, err error) {
	if err := json.Unmarshal(body, &l); err != nil {
		return l, fmt.Errorf("read list: %w", err)
	}
	if len(l.Seed) != 16 {
		return l, fmt.Errorf("read list: a seed of %d bytes", len(l.Seed))
	}
	if len(l.Records) > maxMembers*maxRecords || len(l.From) > maxName {
		return l, fmt.Errorf("read list: %d records: %w", len(l.Records), errOversized)
	}
	return l, validAll(l.Epochs)
}

// decodeEpochs reads epochs. One invalid epoch invalidates all.
func decodeEpochs(body []byte) ([]steering.Epoch, error) {
	var epochs []steering.Epoch
	if err := json.Unmarshal(body, &epochs); err != nil {
		return nil, fmt.Errorf("read epochs: %w", err)
	}
	return epochs, validAll(epochs)
}

func validAll(epochs []steering.Epoch) error {
	if len(epochs) > maxEpochs {
		return fmt.Errorf("read epochs: got %d, the limit is %d", len(epochs), maxEpochs)
	}
	for _, e := range epochs {
		if err := valid(e); err != nil {
			return fmt.Errorf("read epoch %d of %s: %w", e.Counter, e.Origin, err)
		}
	}
	return nil
}

func decodeEpochRequest(body []byte) (q epochRequest, err error) {
	if err := json.Unmarshal(body, &q); err != nil {
		return q, fmt.Errorf("read epoch request: %w", err)
	}
	if len(q.Have) > maxEpochs {
		return q, errors.New("read epoch request: more epochs than a node keeps")
	}
	return q, nil
}

// lacking returns the epochs that are not listed in `have`.
func lacking(epochs []steering.Epoch, have []announcement) (rest []steering.Epoch) {
	known := map[announcement]bool{}
	for _, h := range have {
		h.Holder = ""
		known[h] = true
	}
	for _, e := range epochs {
		if !known[announce(e, "")] {
			rest = append(rest, e)
		}
	}
	return rest
}
