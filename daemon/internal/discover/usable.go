package discover

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

// usable applies the rules that hold for every kind of source. It skips the backends whose addresses the source may not
// list. It fails if the answer has entries but no backend, because the servers probably still work: a second port on a
// service, for example, makes all of its entries ambiguous at once.
func (a Answer) usable(remote bool) (Answer, error) {
	if len(a.Backends) > config.MaxBackends {
		return Answer{}, fmt.Errorf("%d backends; a pool has at most %d", len(a.Backends), config.MaxBackends)
	}
	out := Answer{Backends: make([]config.Backend, 0, len(a.Backends)), Skipped: slices.Clone(a.Skipped), Good: a.Good}
	for _, b := range a.Backends {
		if err := checkAddress(b, remote); err != nil {
			out.skip(fmt.Sprintf("backend %.100q", b.Address), err)
			continue
		}
		out.Backends = append(out.Backends, b)
	}
	if len(out.Backends) == 0 && len(out.Skipped) > 0 {
		return Answer{}, fmt.Errorf("no entry is usable: %s", reasonsFor(out.Skipped))
	}
	return out, nil
}

// checkAddress fails if a source may not list a backend. A remote source may list only IP addresses. Otherwise a
// registry could name a Unix socket on this host, and the health checks would connect to that socket as root.
func checkAddress(b config.Backend, remote bool) error {
	a, err := netip.ParseAddrPort(b.Address)
	switch {
	case err != nil && remote:
		return errors.New("it is not an IP address with a port; list Unix sockets in the pool or in a file")
	case !isZone(a.Addr().Zone()) || !isZone(b.IPv6.Zone()):
		return errors.New("its zone is not the name of a network interface")
	case printable(b.Address) != b.Address:
		return errors.New("it has a control character")
	}
	return nil
}

// maxZone is the length of the longest name that Linux accepts for an interface, in bytes.
const maxZone = 15

func isZone(zone string) bool {
	return len(zone) <= maxZone && !strings.ContainsAny(zone, " /:") && printable(zone) == zone
}

// maxReasons is how many skipped entries the status names.
const maxReasons = 3

// reasonsFor names the first of the skipped entries, on one line.
func reasonsFor(skipped []error) string {
	reasons := make([]string, len(skipped))
	for i, err := range skipped {
		reasons[i] = printable(fmt.Sprintf("%.500s", api.Public(err)))
	}
	slices.Sort(reasons) // so that a DNS server's rotation of its records does not look like a change
	return strings.Join(reasons[:min(len(reasons), maxReasons)], "; ")
}

// printable replaces the characters with which a source's text could forge lines or control a terminal.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) || r == utf8.RuneError {
			return ' '
		}
		return r
	}, text)
}
