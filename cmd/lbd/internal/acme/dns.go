package acme

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/mholt/acmez/v3/acme"
	"github.com/miekg/dns"

	"github.com/cirque-lb/lb/config"
)

// Bounds of the changes of DNS records.
const (
	updateTimeout  = 10 * time.Second // of one query
	programTimeout = 2 * time.Minute
	recordTTL      = 60 // seconds
	tsigFudge      = 300
)

// changeRecord creates or removes the TXT record that answers a DNS-01 challenge.
func (t *attempt) changeRecord(ctx context.Context, c acme.Challenge, add bool) error {
	name, value := dns.Fqdn(c.DNS01TXTRecordName()), c.DNS01KeyAuthorization()
	if u := t.a.DNS.RFC2136; u != nil {
		if err := t.m.updateRecord(ctx, u, name, value, add); err != nil {
			return fmt.Errorf("update %s at %s: %w", name, u.Server, err)
		}
	}
	if t.a.DNS.Exec == "" {
		return nil
	}
	action := "remove"
	if add {
		action = "add"
	}
	ctx, cancel := context.WithTimeout(ctx, programTimeout)
	defer cancel()
	program := exec.CommandContext(ctx, filepath.Join(t.m.o.Programs, t.a.DNS.Exec), action, name, value)
	program.WaitDelay = time.Second // for children that keep the output open
	if output, err := program.CombinedOutput(); err != nil {
		return fmt.Errorf("run acme.dns.exec: %s %s %s: %w: %s", t.a.DNS.Exec, action, name, err, output[:min(len(output), maxErrorText/2)])
	}
	return nil
}

// awaitRecords waits until secondary DNS servers have the records.
func (t *attempt) awaitRecords(ctx context.Context, chosen []acme.Challenge) {
	if t.a.DNS == nil || len(chosen) == 0 {
		return
	}
	select {
	case <-ctx.Done():
	case <-time.After(t.a.DNS.Wait):
	}
}

// removeRecords removes the DNS records of challenges, also when lbd stops.
func (t *attempt) removeRecords(ctx context.Context, chosen []acme.Challenge) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), updateTimeout)
	defer cancel()
	for _, c := range chosen {
		if c.Type != acme.ChallengeTypeDNS01 {
			continue
		}
		if err := t.changeRecord(ctx, c, false); err != nil {
			t.m.o.Log.Warn("a DNS record of a challenge stays", "err", errorText(err))
		}
	}
}

// updateRecord sends a dynamic update (RFC 2136), signed with TSIG if there is a key.
func (m *Manager) updateRecord(ctx context.Context, u *config.DNSUpdate, name, value string, add bool) error {
	client := &dns.Client{Net: "tcp", Timeout: updateTimeout}
	zone, err := zoneOf(ctx, client, u.Server, name)
	if err != nil {
		return err
	}
	update := new(dns.Msg)
	update.SetUpdate(zone)
	record := []dns.RR{&dns.TXT{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeTXT, Class: dns.ClassINET, Ttl: recordTTL}, Txt: []string{value}}}
	if add {
		update.Insert(record)
	} else {
		update.Remove(record)
	}
	if u.Key != "" {
		secret, err := m.o.Read(u.KeyFile)
		if err != nil {
			return fmt.Errorf("read acme.dns.rfc2136.key_file: %w", err)
		}
		key := strings.ToLower(dns.Fqdn(u.Key))
		client.TsigSecret = map[string]string{key: strings.TrimSpace(string(secret))}
		update.SetTsig(key, dns.HmacSHA256, tsigFudge, m.now().Unix())
	}
	response, _, err := client.ExchangeContext(ctx, update, u.Server)
	if err != nil {
		return err
	}
	if response.Rcode != dns.RcodeSuccess {
		return fmt.Errorf("the server rejected the update: %s", dns.RcodeToString[response.Rcode])
	}
	return nil
}

// zoneOf returns the zone of a name, which is the closest parent with an SOA record.
func zoneOf(ctx context.Context, client *dns.Client, server, name string) (string, error) {
	for at, end := 0, false; !end; at, end = dns.NextLabel(name, at) {
		query := new(dns.Msg)
		query.SetQuestion(name[at:], dns.TypeSOA)
		response, _, err := client.ExchangeContext(ctx, query, server)
		if err != nil {
			return "", err
		}
		for _, record := range response.Answer {
			if _, ok := record.(*dns.SOA); ok && strings.EqualFold(record.Header().Name, name[at:]) {
				return name[at:], nil
			}
		}
	}
	return "", errors.New("the server has no zone for it")
}
