package config

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/clientaddr"
	"github.com/cirque-lb/lb/internal/netlist"
)

// Blocks splits the entries of p.Block into two lists: networks, and names of files that contain networks.
func (p ProtectSettings) Blocks() (networks []netip.Prefix, files []string) {
	return SplitNetworks(p.Block)
}

// maxAllowed bounds protect.allow together with its files, because the fast path keeps these networks in one map with the bans.
const maxAllowed = 30000

// Allowed returns the first maxAllowed networks of p.Allow. The written ones come before those in files.
func (p ProtectSettings) Allowed(contents map[string][]byte) []netip.Prefix {
	all := p.allAllowed(contents)
	return all[:min(len(all), maxAllowed)]
}

func (p ProtectSettings) allAllowed(contents map[string][]byte) []netip.Prefix {
	all, files := SplitNetworks(p.Allow)
	for _, name := range files {
		listed, _ := netlist.ParseAll(contents[Present(contents, name)]) // ReadFiles reports bad lines
		all = append(all, listed...)
	}
	return all
}

// ClientNetwork returns the network that counts as one client for address a: the address itself for an IPv4 host, or
// else its IPv6Prefix network. An invalid address gives an invalid result.
func (p *ProtectSettings) ClientNetwork(a netip.Addr) netip.Prefix {
	return clientaddr.Network(a, 32, p.IPv6Prefix)
}

// protect checks the section, and returns its files.
func (v *validator) protect(p *ProtectSettings) []fileGroup {
	files := v.networkFiles(p.Allow, usePresent)
	for _, g := range slices.Clone(files) {
		judge := func(_ FileOptions, contents map[string][]byte) error {
			if count := len(p.allAllowed(contents)); count > maxAllowed {
				return g.files[0].invalid("brings protect.allow to %d networks, and only %d apply; list wider networks", count, maxAllowed)
			}
			return nil
		}
		files = append(files, fileGroup{files: g.files, use: usePresent, judge: judge})
	}
	return append(files, v.networkFiles(p.Block, useLastGood)...)
}

// BanRule bans clients that get too many responses with certain statuses.
type BanRule struct {
	Name string `yaml:"-"`

	// Response statuses that count towards a ban, such as 401 and 429.
	Statuses Statuses `yaml:"statuses" need:"true"`
	// Number of responses with a status in `statuses` after which a client is banned. Each node counts separately.
	Responses int `yaml:"responses" need:"true" range:"1..1000000"`
	// Time window in which a client's responses are counted. The window opens with the first response that counts.
	Within time.Duration `yaml:"within" default:"1m" range:"1s..1h"`
	// Duration of the ban.
	For time.Duration `yaml:"for" default:"10m" range:"1s..720h"`
	// Largest share of the site's users that the rule may ban. If more of them than this exceed the rule's limit, the
	// fault probably lies with the site and not with the clients. The rule then lifts its recent bans and pauses for 10
	// minutes. At least 5 clients must exceed the limit before the rule pauses. With 100%, it never pauses.
	MaxBanned Share `yaml:"max_banned" default:"25%"`
	// Only list the clients in `lbctl ban list`, and continue to serve them.
	DryRun bool `yaml:"dry_run"`
}

// Reason returns the reason that is recorded with the rule's bans.
func (r *BanRule) Reason() string {
	statuses, _ := r.Statuses.MarshalText() // never fails
	return fmt.Sprintf("%d responses with status %.50s", r.Responses, statuses)
}
