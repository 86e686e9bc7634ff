package acme

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mholt/acmez/v3"
	"github.com/mholt/acmez/v3/acme"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
)

// certificate is the record of an issued certificate.
type certificate struct {
	Names     []string  `json:"names"`
	PEM       pemText   `json:"pem"` // chain and key
	Directory string    `json:"directory"`
	Account   string    `json:"account"` // thumbprint of the ACME account's key
	NotAfter  time.Time `json:"not_after"`
	Renew     time.Time `json:"renew"`
	// Check is when to ask the CA again for its suggested renewal time (RFC 9773). Check is zero if the CA makes no
	// suggestions.
	Check       time.Time `json:"check,omitzero"`
	Explanation string    `json:"explanation,omitempty"` // URL at which the CA explains its suggested renewal time
	Window      window    `json:"window,omitzero"`
}

// pemText is PEM data that is encoded as a plain string in JSON. In memory, the records and the workers' files share
// the same bytes.
type pemText []byte

func (p pemText) MarshalText() ([]byte, error) { return p, nil }

func (p *pemText) UnmarshalText(text []byte) error {
	*p = slices.Clone(text)
	return nil
}

// window is the period in which the CA suggests renewing a certificate.
type window struct {
	Start time.Time `json:"start"`
	End   time.Time `json:"end"`
}

// order is the record of an order in progress, and of the failures since the last certificate was issued. The record
// holds enough for another node to continue the order.
type order struct {
	Names     []string  `json:"names"`
	Directory string    `json:"directory"`
	Account   string    `json:"account,omitempty"` // thumbprint of the ACME account's key
	URL       string    `json:"url,omitempty"`     // the order's URL at the CA; empty if there is none
	Tries     int       `json:"tries,omitempty"`   // failed attempts with this URL
	Key       string    `json:"key,omitempty"`     // the certificate's private key, in PEM
	Failures  int       `json:"failures"`          // consecutive failed attempts
	Next      time.Time `json:"next,omitzero"`     // time of the next attempt
	Error     string    `json:"error,omitempty"`
	Advice    string    `json:"advice,omitempty"`
	Node      string    `json:"node"`
	// Rejected maps each domain to the challenge types that have failed for that domain, oldest failure first.
	Rejected map[string][]string `json:"rejected,omitempty"`
	// Unable lists the nodes whose attempts failed without a verdict from the CA. The nodes that are not listed get to
	// try first.
	Unable []string `json:"unable,omitempty"`
	// Challenges holds the key authorizations for TLS-ALPN-01 challenges, so that all nodes can answer the challenges.
	Challenges map[string]string `json:"challenges,omitempty"`
	Busy       bool              `json:"busy,omitempty"`      // the node named in Node is making an attempt, or crashed during one
	Requested  bool              `json:"requested,omitempty"` // an operator wants a new certificate now
	// OnDemand is set if a client requested the domain although no listener lists it. Admitted is when lbd permitted
	// that request.
	OnDemand  bool       `json:"on_demand,omitempty"`
	Admitted  time.Time  `json:"admitted,omitzero"`
	Requester netip.Addr `json:"requester,omitzero"` // the requesting client's network
	// Deadline is when the attempt in progress ends at the latest.
	Deadline time.Time `json:"deadline,omitzero"`
	// Records lists the DNS records that may still exist. If lbd stops before it has removed them, the next attempt does.
	Records []txtRecord `json:"records,omitempty"`
	// AccountResumes is set if the account has placed too many orders. Until then, no node orders a first certificate.
	AccountResumes time.Time `json:"account_resumes,omitzero"`
}

const (
	orderTimeout = 10 * time.Minute // without the time for each name; see attemptTimeout
	maxTries     = 3                // most attempts per order, since the CA may never complete an order
	keepOrder    = 30 * 24 * time.Hour
	keepExpired  = 7 * 24 * time.Hour
	spreadFor    = 15 * time.Second // how long an order waits until the other nodes can answer its challenges
)

// attempt is one attempt to get a certificate.
type attempt struct {
	m       *Manager
	config  *config.Config
	a       *config.ACMESettings
	id      string
	state   order
	client  *client
	account acme.Account
	running context.Context // ends when lbd stops, but not at the attempt's deadline
	noDNS   error           // set if the update server is unreachable, so that other domains skip that server
}

// attemptTimeout returns the time limit for an attempt. It leaves each step the time that the step's own limit permits.
func attemptTimeout(a *config.ACMESettings, names int) time.Duration {
	limit, perName := orderTimeout, firstPollFor+pollFor
	if a.DNS != nil {
		limit += a.DNS.Wait
		perName += 3 * changeTimeout // to remove the record of an earlier attempt, and to create and remove a new one
	}
	return limit + time.Duration(names)*perName
}

// order makes one attempt to get a certificate, and records the result.
func (m *Manager) order(ctx context.Context, c *config.Config, id string, names []string) {
	t := &attempt{m: m, config: c, a: &c.ACME, id: id, running: ctx}
	m.storage.read(orderKind+id, &t.state)
	if t.state.isAtOtherCA(c.ACME.URL()) {
		t.state.Failures, t.state.Unable, t.state.AccountResumes = 0, nil, time.Time{}
	}
	if m.replicas != nil && containsAll(t.state.Unable, m.replicas.live()) {
		t.state.Unable = nil
	}
	before, nodes := t.state.clone(), m.challenged()
	// Save the time of the next attempt before sending the first request, so that a restart after a crash does not
	// repeat the requests at once.
	t.state.Names, t.state.Node, t.state.Directory = names, m.opts.Node, c.ACME.URL()
	t.state.Failures++
	timeout := attemptTimeout(t.a, len(names))
	t.state.Busy, t.state.Deadline = true, m.now().Add(timeout).UTC()
	t.state.Next = m.now().Add(t.pause()).UTC()
	if err := t.save(); err != nil {
		m.noteUnsaved(id)
		m.failed(names, err, "free disk space; lbd does not order a certificate that it cannot save", before.Next.Sub(m.now()))
		return
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := t.run(limited)
	t.state.Busy, t.state.Deadline, t.state.Challenges = false, time.Time{}, nil
	if t.client != nil {
		defer t.client.close()
	}
	switch {
	case err == nil:
		return
	case errors.Is(err, errNotDue):
		t.state = before
	case ctx.Err() != nil, errors.Is(err, errOtherAccount):
		// Do not count this as a failure. Make the order due now, so that whichever process or node picks it up next
		// can continue at once.
		t.state.Failures, t.state.Next = before.Failures, m.now().UTC()
	case t.state.Failures == 1 && errors.As(err, new(*proofError)) && !containsAll(nodes, m.challenged()):
		// A node joined during this attempt. The validation may have failed only because the CA reached that node
		// before the node knew the answer. Retry at once; at worst, one more validation fails.
		t.state.URL, t.state.Rejected, t.state.Next = "", before.Rejected, m.now().UTC()
	default:
		wait := t.fail(err, before.Failures)
		// Emit the event only after the record is saved. Someone may react to the event by changing the record, and a
		// later save would overwrite that change.
		if t.isRateLimited(err) {
			defer m.postponed(names, err, t.state.Advice, wait)
		} else {
			defer m.failed(names, err, t.state.Advice, wait)
		}
	}
	if err := t.save(); err != nil {
		m.opts.Log.Error("save the state of an order", "err", err)
	}
}

func (t *attempt) save() error {
	// Only the order record marks a certificate as on-demand, so the record must not expire before the certificate.
	expires := t.m.now().Add(keepOrder)
	var issued certificate
	t.m.storage.read(certificateKind+t.id, &issued)
	if issued.NotAfter.After(expires) {
		expires = issued.NotAfter
	}
	return t.m.storage.save(orderKind+t.id, 0, expires, t.state)
}

// fail records an error, schedules the next attempt, and returns the time until that attempt. failures is their number
// before this attempt.
func (t *attempt) fail(err error, failures int) time.Duration {
	t.state.Error, t.state.Advice = errorText(err), advise(err, t.a, t.m.opts.Node)
	if t.isRateLimited(err) {
		t.state.Failures = failures
		return t.waitForLimit(err)
	}
	next := t.pause()
	if t.client != nil {
		next = max(next, t.client.requestedPause())
	}
	t.state.Next = t.m.now().Add(next).UTC()
	if errors.Is(err, errNotPermitted) || t.state.Failures >= attemptsAtFirst && !t.m.isValid(t.id) {
		t.state.OnDemand = false // give up until a client requests the domain again
	}
	var problem acme.Problem
	decided := errors.As(err, &problem)
	if (!decided || errors.Is(err, errRecord) && !t.state.OnDemand) && !slices.Contains(t.state.Unable, t.m.opts.Node) {
		t.state.Unable = append(t.state.Unable, t.m.opts.Node)
	}
	passing := !decided || problem.Type == acme.ProblemTypeServerInternal
	t.state.Tries++
	if passing && (t.state.URL == "" || t.state.Tries < maxTries) {
		return next // the next attempt continues this order
	}
	t.state.URL = ""
	if problem.Type == acme.ProblemTypeAccountDoesNotExist {
		t.m.ca.forget()
	}
	return next
}

func (m *Manager) failed(names []string, err error, advice string, wait time.Duration) {
	m.opts.Note(terms.Event{Kind: "certificate.failed", Subject: strings.Join(names, " "), Detail: describe(err, advice, wait)})
}

func (m *Manager) postponed(names []string, err error, advice string, wait time.Duration) {
	m.opts.Note(terms.Event{Kind: "certificate.postponed", Subject: strings.Join(names, " "), Detail: describe(err, advice, wait)})
}

// describe returns the detail of an event about an attempt that has brought no certificate.
func describe(err error, advice string, wait time.Duration) string {
	detail := errorText(err)
	if advice != "" {
		detail += "; " + advice
	}
	if wait > 0 {
		detail += "; next attempt in " + wait.Round(time.Second).String()
	}
	return detail
}

// errNotDue ends a renewal that was started only because this node's clock is wrong.
var errNotDue = errors.New("the renewal is not due")

// errOtherAccount means that the account key changed during an attempt. If two nodes each create a key, the older key
// wins. An attempt with the losing key must end, because the workers no longer answer its challenges.
var errOtherAccount = errors.New("another node has created the account")

// challenged returns the nodes that may receive the CA's challenges, or nil on a standalone node.
func (m *Manager) challenged() []string {
	if m.replicas == nil {
		return nil
	}
	return m.replicas.except(func(s nodeState) bool { return s.Passive })
}

// run performs the steps of RFC 8555, section 7.4.
func (t *attempt) run(ctx context.Context) error {
	// If the domain was admitted an hour or more ago, as in a renewal, check that it is still permitted.
	if t.state.OnDemand && t.m.now().Sub(t.state.Admitted) >= time.Hour {
		if err := permits(ctx, t.a.OnDemand, t.state.Names[0]); err != nil {
			return err
		}
	}
	var saved account
	if t.m.storage.read(accountKind+accountID(t.a), &saved) == 0 {
		return errors.New("the key of the account is not there yet")
	}
	var err error
	t.client, err = t.m.ca.client(t.a, len(t.state.Names))
	if err != nil {
		return err
	}
	if !t.state.Requested && t.m.isIssued(t.id) {
		// Before renewing, check that the renewal is also due by the CA's clock. This node's clock may be wrong.
		t.client.readClock(ctx)
		if !t.m.needs(t.id, &t.state, t.a.URL(), t.m.now()) {
			return errNotDue
		}
	}
	t.removeRecords()
	t.account, err = t.m.ca.login(ctx, t.client, t.a, saved)
	if err != nil {
		return err
	}
	o, err := t.open(ctx, saved.Thumbprint)
	if err != nil {
		return err
	}
	if o.Status == acme.StatusPending {
		if err := t.authorize(ctx, o); err != nil {
			return err
		}
	}
	return t.finish(ctx, o)
}

// open continues the order from an earlier attempt, or creates a new order.
func (t *attempt) open(ctx context.Context, thumbprint string) (acme.Order, error) {
	s := &t.state
	if s.URL != "" && s.Account == thumbprint {
		o, err := t.client.GetOrder(ctx, t.account, acme.Order{Location: s.URL})
		switch {
		case err == nil && o.Status != acme.StatusInvalid:
			return o, nil
		case err != nil && !t.client.rejected():
			return o, fmt.Errorf("continue the order: %w", err)
		}
	}
	request := acme.Order{Profile: profile(t.a, s.Names), Replaces: t.replaced(thumbprint)}
	for _, name := range s.Names {
		id := acme.Identifier{Type: "dns", Value: name}
		if isAddress(name) {
			id.Type = "ip" // RFC 8738
		}
		request.Identifiers = append(request.Identifiers, id)
	}
	o, err := t.client.NewOrder(ctx, t.account, request)
	var problem acme.Problem
	if request.Replaces != "" && errors.As(err, &problem) && problem.Type != acme.ProblemTypeRateLimited {
		// Retry without naming the old certificate, because another order may have replaced it already.
		request.Replaces = ""
		o, err = t.client.NewOrder(ctx, t.account, request)
	}
	if err != nil {
		return o, fmt.Errorf("order a certificate: %w", err)
	}
	s.URL, s.Tries, s.Account, s.Key = o.Location, 0, thumbprint, string(encodeKey(newKey()))
	return o, t.save()
}

// profile returns the ACME profile for a certificate. Let's Encrypt issues certificates for IP addresses only with the
// "shortlived" profile.
func profile(a *config.ACMESettings, names []string) string {
	if a.Profile == "" && strings.HasSuffix(a.URL(), ".api.letsencrypt.org/directory") && slices.ContainsFunc(names, isAddress) {
		return "shortlived"
	}
	return a.Profile
}

func isAddress(name string) bool {
	_, err := netip.ParseAddr(name)
	return err == nil
}

// awaitAnswers waits until the workers on all nodes can answer the challenges. It also waits until all nodes have the
// order's record, so that any node could continue the order. The wait ends after spreadFor.
func (m *Manager) awaitAnswers(ctx context.Context) { m.await(ctx, m.answered) }

// await makes Run exchange records with the other nodes, and waits until met() returns true or spreadFor has passed.
func (m *Manager) await(ctx context.Context, met func() bool) {
	ctx, cancel := context.WithTimeout(ctx, spreadFor)
	defer cancel()
	notify(m.wake)
	for !met() {
		select {
		case <-ctx.Done():
			return
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func (m *Manager) answered() bool {
	m.mu.Lock()
	c, answers := m.config, m.answers
	m.mu.Unlock()
	active := m.storage.digests().Active
	return answers == hexDigest(m.answersFor(c)) && (m.replicas == nil ||
		m.replicas.all(func(s nodeState) bool { return s.Passive || s.Answers == answers && s.Active == active }))
}

// finish gets and saves the certificate for an authorized order.
func (t *attempt) finish(ctx context.Context, o acme.Order) error {
	key, err := decodeKey(t.state.Key)
	if err != nil {
		return err
	}
	if o.Status != acme.StatusValid {
		request, err := acmez.NewCSR(key, t.state.Names)
		if err != nil {
			return err
		}
		if o, err = t.client.FinalizeOrder(ctx, t.account, o, request.Raw); err != nil {
			return fmt.Errorf("finalize the order: %w", err)
		}
	}
	chains, err := t.client.GetCertificateChain(ctx, t.account, o.Certificate)
	if err != nil || len(chains) == 0 {
		return fmt.Errorf("download the certificate: %w", err)
	}
	leaf, err := t.check(chains[0].ChainPEM)
	if err != nil {
		t.state.URL = "" // abandon this order, which would only yield the same certificate again
		return fmt.Errorf("the CA sent an unusable certificate: %w", err)
	}
	issued := certificate{
		Names: t.state.Names, PEM: pemText(string(chains[0].ChainPEM) + t.state.Key), Directory: t.state.Directory,
		Account:  t.state.Account,
		NotAfter: leaf.NotAfter, Renew: renewalTime(leaf).UTC(),
	}
	if suggestion := chains[0].RenewalInfo; suggestion != nil {
		issued.follow(*suggestion, t.m.now())
	}
	issued.delayRenewal(t.m.now())
	if err := t.m.storage.save(certificateKind+t.id, uint64(leaf.NotBefore.Unix()), leaf.NotAfter.Add(keepExpired), issued); err != nil {
		return err
	}
	t.state = order{Names: t.state.Names, Directory: t.state.Directory, Node: t.m.opts.Node, OnDemand: t.state.OnDemand,
		Admitted:  t.state.Admitted,
		Requester: t.state.Requester, Rejected: t.state.Rejected, Records: t.state.Records}
	err = t.save()
	t.m.opts.Note(terms.Event{Kind: "certificate.issued", Subject: strings.Join(issued.Names, " "),
		Detail: fmt.Sprintf("by %s, valid until %s", leaf.Issuer.CommonName, leaf.NotAfter.UTC().Format(time.DateOnly))})
	return err
}

func (m *Manager) isIssued(id string) bool {
	return m.storage.read(certificateKind+id, new(certificate)) > 0
}

// isValid reports whether there is a certificate that has not expired.
func (m *Manager) isValid(id string) bool {
	var issued certificate
	return m.storage.read(certificateKind+id, &issued) > 0 && m.now().Before(issued.NotAfter)
}

// check returns a chain's leaf certificate, provided that the leaf matches the order's key and domains and is currently
// valid.
func (t *attempt) check(chain []byte) (*x509.Certificate, error) {
	pair, err := tls.X509KeyPair(chain, []byte(t.state.Key))
	if err != nil {
		return nil, err
	}
	for _, name := range t.state.Names {
		if err := pair.Leaf.VerifyHostname(name); err != nil {
			return nil, err
		}
	}
	switch now := t.m.now(); {
	case now.After(pair.Leaf.NotAfter):
		return nil, fmt.Errorf("it expired on %s", pair.Leaf.NotAfter.Format(time.DateOnly))
	case pair.Leaf.NotBefore.Sub(now) > skewFrom:
		return nil, fmt.Errorf("it is not valid before %s", pair.Leaf.NotBefore.Format(time.DateTime))
	}
	// Check the intermediate certificates too, because clients reject a chain that they cannot parse.
	for _, der := range pair.Certificate[1:] {
		if _, err := x509.ParseCertificate(der); err != nil {
			return nil, err
		}
	}
	return pair.Leaf, nil
}
