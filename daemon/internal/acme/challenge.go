package acme

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/cirque-lb/lb/internal/config"
)

// proof is the challenge that was chosen for one domain or IP address.
type proof struct {
	authorization acme.Authorization
	challenge     acme.Challenge
	record        string // name of the TXT record, for DNS-01
	noRecord      error  // why DNS-01 could not be used although it was preferred
}

// proofError is a failed validation.
type proofError struct {
	proof
	err error
}

func (e *proofError) Error() string {
	text := fmt.Sprintf("%s by %s: %v", e.authorization.IdentifierValue(), e.challenge.Type, e.err)
	if e.noRecord == nil {
		return text
	}
	return fmt.Sprintf("%.*s; before that: %v", maxErrorText*3/5, text, e.noRecord)
}

func (e *proofError) Unwrap() []error {
	if e.noRecord == nil {
		return []error{e.err}
	}
	return []error{e.err, e.noRecord}
}

// authorize proves that this cluster serves the domains of an order.
func (t *attempt) authorize(ctx context.Context, o acme.Order) error {
	var proofs []proof
	defer t.removeRecords()
	for _, url := range o.Authorizations {
		z, err := t.client.GetAuthorization(ctx, t.account, url)
		if err != nil {
			return fmt.Errorf("get the challenges: %w", err)
		}
		if z.Status != acme.StatusPending {
			continue // an earlier order has already validated this domain
		}
		p, err := t.prepare(ctx, z)
		if err != nil {
			return fmt.Errorf("%s: %w", z.IdentifierValue(), err)
		}
		proofs = append(proofs, p)
	}
	t.awaitRecords(ctx)
	t.m.awaitAnswers(ctx)
	var current account
	t.m.storage.read(accountKind+accountID(t.a), &current)
	if current.Thumbprint != t.state.Account {
		return errOtherAccount
	}
	for _, p := range proofs {
		if _, err := t.client.InitiateChallenge(ctx, t.account, p.challenge); err != nil {
			return fmt.Errorf("%s: start the validation: %w", p.challenge.Identifier.Value, err)
		}
	}
	return t.awaitValidations(ctx, proofs)
}

// awaitValidations waits for all validations, and returns the first error. Every failed challenge is recorded, so that
// the next attempt tries a different challenge type for that domain.
func (t *attempt) awaitValidations(ctx context.Context, proofs []proof) error {
	var first error
	for _, p := range proofs {
		name := p.authorization.IdentifierValue()
		rejected, err := t.awaitValidation(ctx, p)
		if err == nil {
			continue
		}
		if !rejected {
			return cmp.Or(first, fmt.Errorf("%s: %w", name, err))
		}
		if first == nil {
			first = &proofError{p, err}
		}
		if t.state.Rejected == nil {
			t.state.Rejected = map[string][]string{}
		}
		earlier := slices.DeleteFunc(t.state.Rejected[name], func(kind string) bool { return kind == p.challenge.Type })
		t.state.Rejected[name] = append(earlier, p.challenge.Type)
	}
	return first
}

// awaitValidation waits for the CA to validate one challenge. The result `rejected` is true if the CA tried and failed.
//
// A CA can report a failure in two ways. It can mark the authorization as invalid. Or it can leave the authorization
// pending, and add an error to the challenge (RFC 8555, section 8.2). In the second case, the challenge's status
// decides what happens. "processing" means that the CA will retry, so the wait continues. "pending" means that it will
// not, so the wait ends.
func (t *attempt) awaitValidation(ctx context.Context, p proof) (rejected bool, err error) {
	defer func() { t.client.PollTimeout = pollFor }()
	z := p.authorization
	for _, patience := range []time.Duration{firstPollFor, pollFor} {
		began := time.Now()
		t.client.PollTimeout = patience
		z, err = t.client.PollAuthorization(ctx, t.account, z)
		if z.Status != acme.StatusPending {
			return z.Status == acme.StatusInvalid, err
		}
		for _, c := range z.Challenges {
			if c.Type == p.challenge.Type && c.Error != nil && (c.Status == acme.StatusPending || patience == pollFor) {
				return true, *c.Error
			}
		}
		if time.Since(began) < patience {
			break // a request has failed
		}
	}
	return false, err
}

// prepare picks the first usable challenge for a domain, and makes the answer to that challenge available. If lbd
// cannot create a DNS record, prepare moves on to the next challenge type at once. That is possible because the CA has
// not been asked to validate anything yet.
func (t *attempt) prepare(ctx context.Context, z acme.Authorization) (proof, error) {
	var offered []string
	for _, c := range z.Challenges {
		offered = append(offered, c.Type)
	}
	p := proof{authorization: z}
	for _, kind := range t.challenges(z.IdentifierValue()) {
		i := slices.Index(offered, kind)
		if i < 0 {
			continue
		}
		p.challenge = z.Challenges[i]
		switch kind {
		case acme.ChallengeTypeHTTP01:
			return p, nil // nothing to prepare: every node can already answer HTTP-01
		case acme.ChallengeTypeTLSALPN01:
			return p, t.publishTLS(p.challenge)
		}
		p.record, p.noRecord = t.createRecord(ctx, p.challenge)
		if p.noRecord == nil {
			return p, nil
		}
	}
	return p, cmp.Or(p.noRecord, fmt.Errorf("no listener can answer the challenges of the CA: %s", strings.Join(offered, ", ")))
}

// challenges returns the challenge types that this configuration can answer for a name, best first. Types that have
// failed before come last, because port 80 or 443 may be closed or the zone may be private.
func (t *attempt) challenges(name string) (kinds []string) {
	if slices.ContainsFunc(t.config.Listeners, func(l *config.Listener) bool { return l.Protocol == config.ListenHTTP }) {
		kinds = append(kinds, acme.ChallengeTypeHTTP01)
	}
	if slices.ContainsFunc(t.config.Listeners, func(l *config.Listener) bool { return l.TLS != nil }) {
		kinds = append(kinds, acme.ChallengeTypeTLSALPN01)
	}
	switch {
	case t.a.DNS == nil || isAddress(name):
	case strings.HasPrefix(name, "*."):
		return []string{acme.ChallengeTypeDNS01}
	case t.state.OnDemand:
		// A client is waiting for this certificate, so try a challenge that needs no DNS update before DNS-01. That
		// challenge will probably work: the client has reached the cluster by this name, so the CA should be able to.
		kinds = slices.Insert(kinds, min(len(kinds), 1), acme.ChallengeTypeDNS01)
	default:
		kinds = slices.Insert(kinds, 0, acme.ChallengeTypeDNS01)
	}
	rejected := t.state.Rejected[name]
	slices.SortStableFunc(kinds, func(a, b string) int { return slices.Index(rejected, a) - slices.Index(rejected, b) })
	return kinds
}

// publishTLS lets the workers of all nodes answer a TLS-ALPN-01 challenge.
func (t *attempt) publishTLS(c acme.Challenge) error {
	if t.state.Challenges == nil {
		t.state.Challenges = map[string]string{}
	}
	t.state.Challenges[c.Identifier.Value] = c.KeyAuthorization
	defer notify(t.m.wake)
	return t.save()
}
