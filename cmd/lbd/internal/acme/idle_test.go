package acme

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
)

// BenchmarkLook measures what Run does every second with 5000 issued certificates: after a change of
// a record, and without any.
func BenchmarkLook(b *testing.B) {
	const certificates = 5000
	var text strings.Builder
	for i := range certificates {
		fmt.Fprintf(&text, "{ acme: [shop-%d.example] }, ", i)
	}
	c, err := config.Parse([]byte("listeners: { tls: { bind: \":443\", protocol: https, tls: { certificates: ["+strings.TrimSuffix(text.String(), ", ")+"] } } }"), config.Options{})
	if err != nil {
		b.Fatal(err)
	}
	m := New(Options{Dir: b.TempDir(), Log: slog.New(slog.DiscardHandler), Note: func(lb.Event) {}})
	now := time.Now()
	m.store.records[accountKind+accountID(&c.ACME)] = Record{Rank: 1, Body: json.RawMessage(`{}`), Expires: now.Add(keepAccount)}
	pair := string(selfSigned([]string{"shop.example"}, now))
	for _, w := range m.wanted(c) {
		body, err := json.Marshal(certificate{Names: w.domains, PEM: pair + pair, Directory: c.ACME.URL(), Renew: now.Add(time.Hour), NotAfter: now.Add(2 * time.Hour)})
		if err != nil {
			b.Fatal(err)
		}
		m.store.records[certificateKind+w.id] = Record{Rank: 1, Body: body, Expires: now.Add(time.Hour)}
	}
	for _, change := range []bool{true, false} {
		b.Run(fmt.Sprintf("change=%t", change), func(b *testing.B) {
			for b.Loop() {
				if change {
					m.store.version++
				}
				m.exchange(c)
				m.announceFiles(c)
				m.considerAll(b.Context(), c)
			}
		})
	}
}
