package acme

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/mholt/acmez/v3/acme"
	"github.com/miekg/dns"

	"github.com/cirque-lb/lb/internal/config"
)

// Limits for changing DNS records.
const (
	updateTimeout  = 10 * time.Second // per query
	programTimeout = 2 * time.Minute
	// changeTimeout is how long a change of one record can take. An update may need a dozen queries, for the aliases, the
	// zone and the key's algorithm.
	changeTimeout = programTimeout + 12*updateTimeout
	stopTimeout   = 10 * time.Second // for all removals together, once lbd is stopping
	recordTTL     = 60               // seconds
)

// txtRecord is the answer to a DNS-01 challenge.
type txtRecord struct {
	Name  string `json:"name"`
	Value string `json:"value"`
	// created is true if this attempt has created the record. The record may exist even if creating it failed, because
	// one of the two update methods may have worked.
	created bool
}

// createRecord creates the DNS record for a challenge, and returns the record's name. Any error wraps errRecord.
func (t *attempt) createRecord(ctx context.Context, c acme.Challenge) (string, error) {
	if t.noDNS != nil {
		return "", t.noDNS
	}
	origin := dns.Fqdn(c.DNS01TXTRecordName())
	name, err := t.m.followAliases(ctx, t.a.DNS.RFC2136, origin)
	if err != nil {
		return "", fmt.Errorf("%w: %w", errRecord, err)
	}
	r := txtRecord{Name: name, Value: c.DNS01KeyAuthorization()}
	t.state.Records = append(t.state.Records, r)
	if err := t.save(); err != nil { // first, so that the record is known after a crash
		return "", fmt.Errorf("%w: %w", errRecord, err)
	}
	err = t.changeRecord(ctx, r, true)
	t.state.Records[len(t.state.Records)-1].created = err == nil
	switch {
	case err == nil:
		return name, nil
	case name != origin:
		err = fmt.Errorf("%w for the alias (CNAME) %s: %w", errRecord, origin, err)
	default:
		err = fmt.Errorf("%w: %w", errRecord, err)
	}
	if network := (*net.OpError)(nil); errors.As(err, &network) {
		t.noDNS = err
	}
	return "", err
}

// changeRecord creates or removes a record with each configured method: a dynamic update, a program, or both.
func (t *attempt) changeRecord(ctx context.Context, r txtRecord, add bool) error {
	name, value := r.Name, r.Value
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
	if output, err := runProgram(ctx, filepath.Join(t.m.opts.Programs, t.a.DNS.Exec), action, name, value); err != nil {
		return fmt.Errorf("run acme.dns.exec: %s %s %s: %w: %s", t.a.DNS.Exec, action, name, err, output[:min(len(output), maxErrorText/2)])
	}
	return nil
}

// runProgram runs the operator's program in a separate process group, and kills what is left of that group afterwards.
// Without the kill, a script's child process would outlive lbd, because the systemd unit stops only the main process.
func runProgram(ctx context.Context, path string, args ...string) (output []byte, err error) {
	program := exec.CommandContext(ctx, path, args...)
	program.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	program.Cancel = func() error { return syscall.Kill(-program.Process.Pid, syscall.SIGKILL) }
	program.WaitDelay = time.Second // in case children keep the output pipe open
	output, err = program.CombinedOutput()
	if program.Process != nil {
		_ = program.Cancel() // kill any leftover children; usually there are none, and the call fails
	}
	return output, err
}

// awaitRecords waits until secondary DNS servers have the records.
func (t *attempt) awaitRecords(ctx context.Context) {
	if !slices.ContainsFunc(t.state.Records, func(r txtRecord) bool { return r.created }) {
		return
	}
	select {
	case <-ctx.Done():
	case <-time.After(t.a.DNS.Wait):
	}
}

// removeRecords removes the order's DNS challenge records, even after the attempt's deadline. It leaves a record to the next
// attempt if lbd stops first, or if this attempt has created the record and cannot remove it.
func (t *attempt) removeRecords() {
	if t.a.DNS == nil {
		t.state.Records = nil // the configuration has lost the means to remove them
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.running))
	defer cancel()
	defer context.AfterFunc(t.running, func() { time.AfterFunc(stopTimeout, cancel) })()
	var left []txtRecord
	for _, r := range t.state.Records {
		err := t.changeRecord(ctx, r, false)
		if err != nil && (r.created || ctx.Err() != nil) {
			t.m.opts.Log.Warn("a DNS challenge record was not removed; the certificate's next order tries again", "err", errorText(err))
			left = append(left, txtRecord{Name: r.Name, Value: r.Value})
		}
	}
	t.state.Records = left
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
	record := []dns.RR{&dns.TXT{
		Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeTXT, Class: dns.ClassINET, Ttl: recordTTL}, Txt: []string{value},
	}}
	if add {
		update.Insert(record)
	} else {
		update.Remove(record)
	}
	response, err := m.sendUpdate(ctx, client, u, update)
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
