package cluster

import (
	"bufio"
	"bytes"
	"crypto/ed25519"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// testdata/messages has the messages of each version, one per line as a name and a quoted
// text. File 2 has those of a version that is rejected, file 3 those of this
// version, and file 4 those of a possible later one, with unknown members of objects and
// unknown kinds.

// recorded is one message.
type recorded struct {
	name string
	text []byte
}

var (
	recordedAt    = netip.MustParseAddrPort("127.0.0.1:7946")
	recordedEpoch = steering.Epoch{Counter: 9, Origin: "b", Members: []steering.Member{self("a"), self("b")}}
)

func fixedKey() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{2}, 32)) }

func messagesOf(t *testing.T, version string) (all []recorded) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", "messages", version+".txt"))
	if err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewScanner(bytes.NewReader(text))
	for lines.Scan() {
		name, quoted, _ := strings.Cut(lines.Text(), " ")
		message, err := strconv.Unquote(quoted)
		if err != nil {
			t.Fatalf("%s.txt: %s: %v", version, name, err)
		}
		all = append(all, recorded{name, []byte(message)})
	}
	return all
}

// currentMessages returns the messages of this version, or, with more in each object, of a later
// one.
func currentMessages(version int, more string) (all []recorded) {
	id, _ := newIdentity("") // it has no file, so there is no error
	id.key, id.seq = fixedKey(), 1<<lifeBits
	c := &Cluster{options: Options{Name: "test"}, identity: id}
	extend := func(text []byte) []byte { return bytes.Replace(text, []byte("{"), []byte("{"+more), 1) }
	say := func(name string, kind byte, body []byte) {
		all = append(all, recorded{name, append([]byte{kind}, body...)})
	}
	me := metadata{Boot: steering.BootID{'b'}, Address: self("b").Address, Weight: 4, Ready: true, View: 7}
	all = append(all,
		recorded{"metadata",
			id.seal(c.metadataContext("b", recordedAt), extend(plainJSON(signedMetadata{me, version, id.next(), id.public()})))})
	mood := id.seal(c.context("record"), extend(plainJSON(record{Member: "b", Name: "mood", Seq: id.next(), Body: []byte("well")})))
	say("list", kindList,
		extend(plainJSON(list{
			Seed: bytes.Repeat([]byte{5}, 16), SeedAgreed: true, Epochs: []steering.Epoch{recordedEpoch},
			From: "b", Records: []recordID{{Member: "b", Name: "mood", Seq: id.seq}},
		})))
	say("announce", kindAnnounce, extend(plainJSON(announce(recordedEpoch, "b"))))
	say("epochRequest", kindEpochRequest, extend(plainJSON(epochRequest{"b", []announcement{announce(recordedEpoch, "")}})))
	say("epochs", kindEpochs, extend(plainJSON([]steering.Epoch{recordedEpoch})))
	say("records", kindRecords, mood)
	say("recordID", kindRecordID, extend(plainJSON(recordID{"b", "mood", id.seq, "b"})))
	say("recordRequest", kindRecordRequest,
		extend(plainJSON(recordRequest{From: "b", Want: []recordID{{Member: "a", Name: "mood", Seq: 3}}})))
	say("digest", kindDigest, extend(plainJSON(digest{From: "b", Digest: 77})))
	say("recordIDs", kindRecordIDs, extend(plainJSON(recordIDs{"b", []recordID{{Member: "b", Name: "mood", Seq: id.seq}}})))
	me.Leaving = true
	last := id.seal(c.metadataContext("b", recordedAt), plainJSON(signedMetadata{me, version, id.next(), id.public()}))
	say("goodBye", kindGoodBye, extend(plainJSON(goodBye{"b", last})))
	if more != "" {
		say("unknown", 'Z', []byte(`{"x":1}`))
	}
	return all
}

// TestTheMessagesOfAVersionNeverChange protects running clusters: a change of a message
// needs a new protocolVersion and a new recording beside the old one. UPDATE=1 writes the
// recording.
func TestTheMessagesOfAVersionNeverChange(t *testing.T) {
	for version, now := range map[string][]recorded{
		"3": currentMessages(protocolVersion, ""), "4": currentMessages(protocolVersion+1, `"zz":{"more":[1,"two"]},`),
	} {
		var text strings.Builder
		for _, m := range now {
			text.WriteString(m.name + " " + strconv.Quote(string(m.text)) + "\n")
		}
		file := filepath.Join("testdata", "messages", version+".txt")
		if os.Getenv("UPDATE") != "" {
			if err := os.WriteFile(file, []byte(text.String()), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if was, err := os.ReadFile(file); err != nil || string(was) != text.String() {
			t.Errorf("%s is not what is said now: %v\n%s", file, err, text.String())
		}
	}
}

// TestMessagesOfOtherVersionsAreAccepted sends the recorded messages of this and
// a later version to a node, which must apply the common part.
func TestMessagesOfOtherVersionsAreAccepted(t *testing.T) {
	for version, unknown := range map[string]uint64{"3": 0, "4": 1} {
		t.Run(version, func(t *testing.T) {
			n := newNetwork(t)
			a := n.start("a")
			n.agree("a=4", "a")
			kinds := map[string]bool{}
			for _, m := range messagesOf(t, version) {
				kinds[m.name] = true
				if m.name == "metadata" {
					if err := a.verifyMetadata("b", recordedAt, m.text); err != nil {
						t.Errorf("%s: %v", m.text, err)
					}
					a.updatePeer(peer{Member: self("b"), state: api.PeerAlive, ready: true, gossip: recordedAt, since: time.Now()})
					continue
				}
				a.gossip.NotifyMsg(m.text)
			}
			if c := a.Counters(); c.Forged+c.Malformed+c.Oversized != 0 || c.Unknown != unknown {
				t.Errorf("counters %+v", c)
			}
			if a.Seed() != [16]byte(bytes.Repeat([]byte{5}, 16)) {
				t.Errorf("the seed is %x", a.Seed())
			}
			n.eventually("the epoch", func(c *Cluster) bool {
				for _, e := range c.Epochs() {
					if equalEpochs(e, recordedEpoch) {
						return true
					}
				}
				return false
			}, "a")
			if kinds["records"] && said(a.Cluster, "mood", "b") != "well" {
				t.Errorf("b's word is %q", said(a.Cluster, "mood", "b"))
			}
		})
	}
}
