package config

import (
	"fmt"
	"net/netip"

	"github.com/cirque-lb/lb/internal/terms"
)

// taker is a listener or service that receives packets at an address, together with its `fragments` setting.
type taker struct {
	name      string
	at        netip.AddrPort
	protocol  terms.Protocol
	bind      any // the field with the taker's address, for the position of errors
	fragments *Fragments
	service   *Service
}

// sharesFragments reports whether two listeners or services can share an address with `fragments: hash`. Only a
// packet's first fragment has a port, so a later fragment could be meant for either of them. They must therefore send a
// client's fragments to the same place. That is true of:
//   - two listeners, because they select the same node;
//   - two UDP services with the same pool and forward mode. The mode must not be NAT, which changes the port.
func (t taker) sharesFragments(other taker) bool {
	a, b := t.service, other.service
	if a == nil || b == nil {
		return a == b
	}
	return t.protocol == terms.UDP && a.Pool == b.Pool && a.Forward == b.Forward && !a.IsNAT()
}

// fragments checks that all listeners and services at an address treat fragments alike. Only the first fragment of a
// packet has ports, so with `hash` the later fragments are assigned by address alone.
func (v *validator) fragments() {
	first := map[netip.Addr]taker{}
	alone := map[netip.Addr]map[terms.Protocol]taker{}
	for _, t := range v.takers() {
		a := t.at.Addr().Unmap()
		if !a.IsValid() || a.IsUnspecified() {
			continue
		}
		one, known := first[a]
		switch {
		case !known:
			first[a], alone[a] = t, map[terms.Protocol]taker{}
		case *one.fragments == FragmentsDrop && !v.has(t.fragments): // drop applies to those that omit the key
		case *t.fragments == FragmentsDrop && !v.has(one.fragments):
			first[a] = t
		case *one.fragments != *t.fragments:
			v.errorf(v.said(t), CodeFragments, "write the same value in both",
				"%s at %s has fragments: %s, and %s has fragments: %s", t.name, a, *t.fragments, one.name, *one.fragments)
			continue
		}
		other, taken := alone[a][t.protocol]
		if *t.fragments == FragmentsHash && taken && !t.sharesFragments(other) {
			v.errorf(v.said(t), CodeFragments,
				"give it an address of its own; only UDP services with one pool and one forward, other than nat, can share it",
				"%s accepts fragments at %s, and so does %s, but fragments carry no %s port", t.name, a, other.name, t.protocol)
			continue
		}
		alone[a][t.protocol] = t
	}
}

// said returns the field at which to report an error about t. This is t's `fragments` key if the document sets it, and
// t's address otherwise.
func (v *validator) said(t taker) any {
	if v.has(t.fragments) {
		return t.fragments
	}
	return t.bind
}

func (v *validator) takers() (all []taker) {
	for _, l := range v.config.Listeners {
		for i, bind := range l.Binds {
			all = append(all, taker{fmt.Sprintf("listener %q", l.Name), bind, terms.TCP, &l.Binds[i], &l.Fragments, nil})
		}
	}
	for _, s := range v.config.Services {
		all = append(all, taker{fmt.Sprintf("service %q", s.Name), s.Bind.first, s.Transport(), &s.Bind, &s.Fragments, s})
	}
	return all
}
