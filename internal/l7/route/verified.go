package route

import (
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// This file tests what the proxy has verified: the headers that filters set, and the client's certificate. No client can
// repeat or misspell these, so they have only one reading.

// Forms tells how to read the headers that filters have verified.
type Forms interface {
	// FormOf returns stock.Plain for any other header.
	FormOf(header string) stock.Form
}

// AfterFilters makes conditions read the verified headers in their forms. A header of the form stock.Unknown counts as having
// whichever value lets the filter apply.
func (r *Readings) AfterFilters(f Forms) { r.forms = f }

// PendingForms gives the form stock.Unknown to the headers that these filters would verify.
type PendingForms []config.FilterSpec

// FormOf implements Forms.
func (p PendingForms) FormOf(header string) stock.Form {
	if config.Verifies(p, header) {
		return stock.Unknown
	}
	return stock.Plain
}

// Headers returns the names of the headers that the condition tests. c may be nil.
func (c *Condition) Headers() []string {
	if c == nil {
		return nil
	}
	return c.headers
}

// markFavouring records whether a request that meets the matcher's values is closer to running the filter.
func (m *matcher) markFavouring(favours bool) {
	for i := range m.values {
		m.values[i].favours = favours
	}
	for i := range m.not {
		m.not[i].markFavouring(!favours)
	}
}

func (c *valueMatch) isMetByVerified(k *lookup, form stock.Form) bool {
	if form == stock.Unknown {
		return c.favours
	}
	isPresent, found := false, false
	for value := range k.session.Request.Header.Values(c.name) {
		isPresent = true
		found = found || form.Matches(value, func(member string) bool { return c.acceptsOrLists(k, member) })
	}
	k.hasSecret = k.hasSecret || c.isSecret && isPresent
	return found || c.absent && !isPresent
}

func (c *valueMatch) isMetByCertificate(k *lookup) bool {
	r := k.session.Request
	if len(r.Chain) == 0 {
		return c.absent
	}
	isPresent, found := false, false
	see := func(names ...string) {
		for _, name := range names {
			isPresent = isPresent || name != ""
			found = found || name != "" && c.acceptsOrLists(k, name)
		}
	}
	switch leaf := r.Chain[0]; c.name {
	case "subject":
		see(r.Certificate)
	case "common_name":
		see(leaf.Subject.CommonName)
	case "dns":
		see(leaf.DNSNames...)
	case "email":
		see(leaf.EmailAddresses...)
	case "uri":
		for _, u := range leaf.URIs {
			see(u.String())
		}
	}
	k.hasSecret = k.hasSecret || c.isSecret && isPresent
	return found || c.absent && !isPresent
}

func (c *valueMatch) acceptsOrLists(k *lookup, value string) bool {
	return c.accepts(value) || c.lists != nil && c.isListed(k, value)
}
