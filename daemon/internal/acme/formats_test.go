package acme

import (
	"bytes"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	secret := bytes.Repeat([]byte{1}, 32)
	r := Record{Name: orderKind + idOf("shop.example"), Rank: 3, Body: []byte(`{"node":"edge-1"}`)}
	expect := func(t *testing.T, got Record) {
		if got.Name != r.Name || got.compare(r) != 0 {
			t.Errorf("got %+v, want %+v", got, r)
		}
	}
	golden.Check(t,
		gossiptest.Format(stateTopic),
		golden.JSON[Record]("record.json"),
		golden.JSON[account]("account.json"),
		golden.JSON[order]("order.json"),
		golden.JSON[certificate]("certificate.json"),
		golden.JSON[config.ACMEAnswers]("answers.json"),
		golden.JSON[[]heldBucket]("call-records.json"),
		golden.JSON[recordsReply]("reply-records.json"),
		golden.Stable("names.json", map[string]any{
			"calls": []string{sumsTopic, recordsTopic}, "kinds": []string{accountKind, orderKind, certificateKind},
			"file": new(Storage).path(r.Name), "hash": newEntry(r).hash, "buckets": buckets, "bucket": bucketOf(r.Name),
		}),
		golden.Format{
			Name:  "sealed-record.json",
			Write: func(*testing.T) []byte { return golden.Must(sealRecord(r, secret)) },
			Read:  func(t *testing.T, text []byte) { expect(t, golden.Must(openRecord(text, [][]byte{secret}))) },
		},
		golden.Format{
			Name:  "packed-record.bin",
			Write: func(*testing.T) []byte { return pack(r, secret) },
			Read: func(t *testing.T, text []byte) {
				var got Record
				err := unpack(text, [][]byte{secret}, &got)
				expect(t, golden.Must(got, err))
			},
		},
	)
}
