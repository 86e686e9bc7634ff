package acme

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

// Older versions take no calls. Together they publish all their records by gossip, in groups. During an upgrade a node
// reads these groups, and publishes the records that they lack. Otherwise a new node would serve self-signed
// certificates, and the two sides would fail each other's challenges.
const (
	groups     = 32
	groupsPart = "certificates/%02d"
)

// groupedState is the state of which the groups of this node depend.
type groupedState struct {
	digest   uint64 // of the records
	secret   string
	groups   int       // of the older nodes
	received time.Time // of the latest one
	older    int       // nodes
}

// exchangeGroups exchanges records with the living nodes of older versions. Without any, it withdraws the groups of this node.
func (r *replicas) exchangeGroups(older []string) error {
	secrets := r.cluster.CertificateSecrets()
	state := groupedState{secret: string(firstOf(secrets)), older: len(older)}
	var theirs []api.GossipRecord
	if len(older) > 0 {
		state.digest = r.store.digests().All
	}
	for i := 0; i < groups && len(older) > 0; i++ {
		for _, g := range r.cluster.Records(fmt.Sprintf(groupsPart, i)) {
			if slices.Contains(older, g.Member) {
				theirs = append(theirs, g)
				if g.Received.After(state.received) {
					state.received = g.Received
				}
			}
		}
	}
	if state.groups = len(theirs); state == r.grouped {
		return nil
	}
	known, err := r.receiveGroups(theirs, secrets)
	var lacking [groups][]Record
	if len(older) > 0 {
		for _, one := range r.store.List() {
			if i := groupOf(one.Name); one.compare(known[one.Name]) > 0 {
				lacking[i] = append(lacking[i], one)
			}
		}
	}
	if err = errors.Join(err, r.publishGroups(&lacking, firstOf(secrets))); err == nil {
		r.grouped = state
	}
	return err
}

// receiveGroups stores the newer records of groups, and returns the newest of each name in them.
func (r *replicas) receiveGroups(all []api.GossipRecord, secrets [][]byte) (known map[string]Record, failure error) {
	known = map[string]Record{}
	for _, g := range all {
		var records []Record
		err := unpack(g.Body, secrets, &records)
		if err == nil {
			err = r.store.Restore(records, true)
		}
		if err != nil {
			failure = fmt.Errorf("read the certificates of node %s: %w", g.Member, err)
			continue
		}
		r.store.accept(records)
		for _, one := range records {
			if one.compare(known[one.Name]) > 0 {
				known[one.Name] = one
			}
		}
	}
	return known, failure
}

// publishGroups publishes the groups that have changed. Encryption makes equal ones differ, so it compares them before.
func (r *replicas) publishGroups(all *[groups][]Record, secret []byte) (failure error) {
	for i, records := range all {
		var body []byte
		var digest string
		if len(records) > 0 {
			text, _ := json.Marshal(records) // their bodies are valid
			if digest = hexDigest(append(text, secret...)); digest == r.published[i] {
				continue
			}
			body = pack(records, secret)
		}
		if err := r.cluster.Publish(fmt.Sprintf(groupsPart, i), body, false); err != nil {
			failure = fmt.Errorf("send certificates to nodes of an older version: %w; upgrade them", err)
			continue
		}
		r.published[i] = digest
	}
	return failure
}

// groupOf returns the group in which older versions look for a record.
func groupOf(record string) int {
	return int(binary.BigEndian.Uint32(digestOf("", record))>>1) % groups
}
