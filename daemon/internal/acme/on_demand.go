package acme

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/terms"
)

// These limits apply to on-demand certificates.
const (
	asksAtOnce    = 8
	askTimeout    = 5 * time.Second
	maxAdmissions = 1000    // most requested domains that can wait for Manager.admit
	maxOnDemand   = 100_000 // most on-demand certificates in total
	// attemptsAtFirst is how many failures lbd accepts for a domain that has no valid certificate. It then stops trying
	// until a client requests the domain again.
	attemptsAtFirst = 3
)

// wanted is a certificate that is either listed in the configuration or requested on demand.
type wanted struct {
	name     string // the certificate's file name in the configuration
	id       string // the ID of the certificate's records
	domains  []string
	onDemand bool
}

func newWanted(f config.CertificateFiles) wanted {
	name, _ := f.Files()
	return wanted{name: name, id: idOf(name), domains: f.ACME}
}

// wantedOf caches the wanted certificates for one configuration and one version of the records.
type wantedOf struct {
	config  *config.Config
	version uint64
	all     []wanted
	byID    map[string]*wanted
}

// wanted returns a configuration's certificates, first the listed ones and then the on-demand ones.
func (m *Manager) wanted(c *config.Config) []wanted { return m.list(c).all }

func (m *Manager) list(c *config.Config) wantedOf {
	version := m.storage.versions().list
	m.mu.Lock()
	last := m.listed
	m.mu.Unlock()
	if last.config == c && (last.version == version || c.ACME.OnDemand == nil) {
		return last
	}
	l := wantedOf{config: c, version: version}
	listed := map[string]bool{}
	for _, f := range c.ACMECertificates() {
		w := newWanted(f)
		listed[w.id] = true
		l.all = append(l.all, w)
	}
	if c.ACME.OnDemand != nil {
		for _, o := range m.onDemand() {
			w := newWanted(config.CertificateFiles{ACME: o.Names})
			w.onDemand = true
			if !listed[w.id] {
				l.all = append(l.all, w)
			}
		}
	}
	l.byID = make(map[string]*wanted, len(l.all))
	for i := range l.all {
		l.byID[l.all[i].id] = &l.all[i]
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.listed = l
	return l
}

// onDemand returns the orders for on-demand certificates. Do not modify them.
func (m *Manager) onDemand() (all []*order) {
	for _, e := range m.storage.where((*entry).isOnDemand) {
		all = append(all, e.order)
	}
	return all
}

// admitRequests starts checking whether the domains that clients have requested may get certificates (see admit). It
// uses fair queueing between clients.
func (m *Manager) admitRequests(ctx context.Context, c *config.Config) {
	if m.opts.Requests == nil {
		return
	}
	for _, r := range m.opts.Requests() {
		m.requests.Add(r.Domain, fairshare.Client{Network: r.Network}, maxAdmissions)
	}
	if c.ACME.OnDemand == nil {
		m.requests = fairshare.Queue[string]{}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for m.requests.Len() > 0 && m.asking < asksAtOnce {
		request := m.requests.Pop(0)
		m.asking++
		m.orders.Go(func() {
			m.admit(ctx, c, request.Value, request.Client().Network)
			m.mu.Lock()
			defer m.mu.Unlock()
			m.asking--
			notify(m.wake)
		})
	}
}

// admit creates an order record if the domain is allowed a certificate. The node that owns the record then places the
// order.
func (m *Manager) admit(ctx context.Context, c *config.Config, domain string, network netip.Addr) {
	w := newWanted(config.CertificateFiles{ACME: []string{domain}})
	var o order
	m.storage.read(orderKind+w.id, &o)
	if o.OnDemand || o.Failures > 0 && o.waits(m.now()) {
		return
	}
	err := permits(ctx, c.ACME.OnDemand, domain)
	if errors.Is(err, errNotPermitted) {
		return // refuse without an event, or clients could flood the log with arbitrary names
	}
	m.admitting.Lock()
	defer m.admitting.Unlock()
	if err == nil {
		err = checkOnDemandLimits(m.onDemand(), maxOnDemand, c.ACME.OnDemand, network, m.now())
	}
	if err == nil {
		o.Names, o.OnDemand, o.Admitted, o.Requester = w.domains, true, m.now().UTC(), network
		err = m.storage.save(orderKind+w.id, 0, m.now().Add(keepOrder), o)
	}
	if err != nil && ctx.Err() == nil {
		m.opts.Note(terms.Event{Kind: "certificate.failed", Subject: domain, Detail: errorText(err)})
	}
}

// checkOnDemandLimits returns an error if another on-demand certificate would exceed the total limit or the hourly
// limit. It also returns an error if the client's network has used up its share of either limit.
func checkOnDemandLimits(all []*order, most int, d *config.ACMEOnDemand, network netip.Addr, now time.Time) error {
	if len(all) >= most {
		return fmt.Errorf("there are already %d on-demand certificates; use wildcards for your own domains", len(all))
	}
	if hasItsShare(all, network, most) {
		return fmt.Errorf("client %s has used its share of the %d certificates on demand; request the domain from another address",
			network, most)
	}
	all = slices.DeleteFunc(slices.Clone(all), func(o *order) bool { return now.Sub(o.Admitted) >= time.Hour })
	if len(all) >= d.PerHour {
		return fmt.Errorf("%d domains got a certificate on demand in the last hour, as many as acme.on_demand.per_hour permits", len(all))
	}
	if hasItsShare(all, network, d.PerHour) {
		return fmt.Errorf("client %s has used its share of acme.on_demand.per_hour; "+
			"request the domain from another address, or raise the limit", network)
	}
	return nil
}

// hasItsShare reports whether a client network has used up its share of a limit on orders. A network may use half of
// what the other networks have left. For example, if the limit is 100 and other networks have placed 20 orders, it may
// place 40.
//
// The rest is reserved for networks that come later. Room cannot be made for them afterwards, because an order that has
// reached the CA cannot be undone.
func hasItsShare(all []*order, network netip.Addr, limit int) bool {
	own := 0
	for _, o := range all {
		if o.Requester == network {
			own++
		}
	}
	return network.IsValid() && own >= limit-len(all)
}

// errNotPermitted means that a domain is not allowed an on-demand certificate.
var errNotPermitted = errors.New("acme.on_demand does not permit the domain any more")

// asker sends the requests to acme.on_demand.ask. It follows no redirects, so a redirect does not grant permission.
var asker = &http.Client{Timeout: askTimeout, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}

// permits returns nil if a domain is allowed an on-demand certificate. Any error other than errNotPermitted begins with
// "acme.on_demand.ask", because advise() looks for that prefix.
func permits(ctx context.Context, d *config.ACMEOnDemand, domain string) error {
	if d.Lists(domain) {
		return nil
	}
	if d.Ask == "" {
		return errNotPermitted
	}
	u, err := url.Parse(d.Ask)
	if err != nil {
		return fmt.Errorf("acme.on_demand.ask: %w", err)
	}
	query := u.Query()
	query.Set("domain", domain)
	u.RawQuery = query.Encode()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return fmt.Errorf("acme.on_demand.ask: %w", err)
	}
	request.Header.Set("User-Agent", httpfield.UserAgent)
	response, err := asker.Do(request)
	if err != nil {
		// Use %v rather than %w. If advise() found the url.Error, it would report that the CA is unreachable.
		return fmt.Errorf("acme.on_demand.ask: %v", err)
	}
	response.Body.Close()
	switch status := response.StatusCode; {
	case status/100 == 2:
		return nil
	case status/100 == 4 && status != http.StatusRequestTimeout && status != http.StatusTooManyRequests:
		return errNotPermitted
	}
	return fmt.Errorf("acme.on_demand.ask: %s sent the status %s", u.Host, response.Status)
}
