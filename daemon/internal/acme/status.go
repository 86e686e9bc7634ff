package acme

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
)

// Renewals returns the state of each certificate in the running configuration. The key is the config.FileTitle of the
// certificate's file.
func (m *Manager) Renewals() map[string]api.Renewal {
	members := []string{m.opts.Node}
	if m.replicas != nil {
		members = m.replicas.live()
	}
	all := map[string]api.Renewal{}
	for w, r := range m.renewals {
		r.Node = ownerAmong(members, certificateKind+w.id)
		all[config.FileTitle(w.name)] = r
	}
	return all
}

// renewals yields the state of each certificate in the running configuration, with Node left empty.
func (m *Manager) renewals(yield func(wanted, api.Renewal) bool) {
	m.mu.Lock()
	c := m.config
	m.mu.Unlock()
	if c == nil {
		return
	}
	for _, w := range m.wanted(c) {
		if !yield(w, m.renewal(w.id, c.ACME.URL())) {
			return
		}
	}
}

func (m *Manager) renewal(id, directory string) api.Renewal {
	r := api.Renewal{CA: directory, Reason: "the certificate is not issued yet"}
	var issued certificate
	if m.storage.read(certificateKind+id, &issued) > 0 {
		r.Issued, r.Next, r.Reason = true, issued.Renew, "two thirds of the lifetime"
		switch {
		case issued.Directory != directory:
			r.Next, r.Reason = time.Time{}, "the certificate is from another CA, "+issued.Directory
		case issued.Window != (window{}):
			r.Reason = fmt.Sprintf("the CA suggests %s to %s",
				issued.Window.Start.Format(time.DateTime), issued.Window.End.Format(time.DateTime))
			if issued.Explanation != "" {
				r.Reason += ", see " + issued.Explanation
			}
		}
	}
	var o order
	m.storage.read(orderKind+id, &o)
	if !m.needs(id, &o, directory, m.now()) {
		// No order is needed, so do not report errors from earlier attempts. Such errors remain if a wrong clock made
		// the certificate look due.
		return r
	}
	if o.Requested {
		r.Next, r.Reason = time.Time{}, "an operator requested it"
	}
	if o.Error != "" {
		r.Failures, r.Error, r.Do = o.Failures, o.Error, o.Advice
		r.Reason = fmt.Sprintf("attempt %d after errors", o.Failures+1)
		if o.Failures == 0 {
			r.Reason = "after a rate limit of the CA"
		}
	}
	if o.Next.After(r.Next) {
		r.Next = o.Next
	}
	if held := m.heldUntil(id, &o, directory, m.now()); held.After(r.Next) {
		r.Next, r.Reason = held, "after the CA's limit on the account's new orders"
	}
	return r
}

// Renew orders a new certificate for a domain now, even if the last attempt failed a moment ago. found is false if the
// running configuration has no certificate for the domain.
func (m *Manager) Renew(domain string) (found bool, err error) {
	m.mu.Lock()
	c := m.config
	m.mu.Unlock()
	if c == nil {
		return false, nil
	}
	for _, w := range m.wanted(c) {
		if !slices.Contains(w.domains, domain) {
			continue
		}
		found = true
		var o order
		m.storage.read(orderKind+w.id, &o)
		o.Names, o.Requested, o.Failures, o.Rejected, o.Next, o.Unable = w.domains, true, 0, nil, time.Time{}, nil
		o.Error, o.Advice = "", ""
		if err := m.storage.save(orderKind+w.id, 0, m.now().Add(keepOrder), o); err != nil {
			return true, err
		}
	}
	notify(m.wake)
	return found, nil
}

// failuresForProblem is how many consecutive renewals must fail before the status reports a problem. One failure is not
// enough, because the CA may just be down for a few minutes.
const failuresForProblem = 3

// Problems reports the certificates that cannot be obtained or renewed. It also reports if the disk is unwritable or
// the clock is wrong.
func (m *Manager) Problems() (all []api.Problem) {
	if err := m.storage.unwritable(); err != nil {
		all = append(all, api.Problem{
			Subject: "certificates", Text: "cannot be ordered or renewed by this node: " +
				err.Error(), Do: "free disk space, or give lbd write permission",
		})
	}
	if skew := m.ca.skew(); skew != 0 {
		all = append(all,
			api.Problem{Subject: "clock",
				Text: fmt.Sprintf("differs from that of the CA by %s; renewals use the time of the CA", skew.Abs().Round(time.Second)),
				Do:   "synchronize the clock of this node: timedatectl set-ntp true"})
	}
	first := len(all)
	for w, r := range m.renewals {
		if r.Error != "" && (!r.Issued || r.Failures >= failuresForProblem) {
			all = append(all,
				api.Problem{Subject: api.AboutCertificate.Named(strings.Join(w.domains, ", ")), Text: "cannot be obtained: " + r.Error, Do: r.Do})
		}
	}
	slices.SortFunc(all[first:], func(a, b api.Problem) int { return cmp.Compare(a.Subject, b.Subject) })
	return all
}

// Samples returns the metrics.
func (m *Manager) Samples() []stats.Sample {
	counts := map[string]int{"valid": 0, "failing": 0, "missing": 0}
	total, full := 0, m.storage.unwritable() != nil
	for _, r := range m.renewals {
		total++
		switch {
		case !r.Issued:
			counts["missing"]++
		case r.Failures > 0 || full:
			counts["failing"]++
		default:
			counts["valid"]++
		}
	}
	all := m.ca.samples()
	for _, state := range sortedKeys(counts) {
		if total > 0 {
			all = append(all,
				stats.Sample{Name: "lbd_acme_certificates", Labels: []string{"state", state}, Gauge: true, Value: float64(counts[state])})
		}
	}
	return all
}
