package config

import (
	"net/netip"
	"strings"

	"github.com/cirque-lb/lb/internal/netlist"
)

// TrustedProxies are the proxies in front of lbd.
type TrustedProxies struct {
	// Networks of the proxies. `{ file: cdn.lst }` stands for the networks in a file.
	From []Network `yaml:"from" short:"true" need:"true"`
	// Header in which the proxies report the client's address, such as `cf-connecting-ip`. lbd removes it from the
	// requests of other clients. Default: x-forwarded-for.
	Header string `yaml:"header"`
}

// Networks returns all networks of the proxies. files holds the contents of the files that From names.
func (t *TrustedProxies) Networks(files map[string][]byte) (netlist.List, error) {
	var all []netip.Prefix
	for _, n := range t.From {
		l, err := netlist.List{n.Prefix}, error(nil)
		if n.File != "" {
			l, err = (&netlist.Files{Contents: files}).List(n.File)
		}
		all = append(all, l...)
		if err != nil {
			return nil, err
		}
	}
	return netlist.Of(all), nil
}

// trusted checks the proxies, and returns their files.
func (v *validator) trusted(t *TrustedProxies) (files []fileGroup) {
	switch name := &t.Header; {
	case !v.has(name):
	case !validToken(*name) || strings.EqualFold(*name, "forwarded") || strings.EqualFold(*name, "host"):
		v.errorf(name, CodeText, "write a header such as x-real-ip, or leave it out",
			"%q is not the name of a header with an address", *name)
	default:
		v.arrives(v.places[name], CodeText, *name)
	}
	v.networks(t.From)
	for _, n := range t.From {
		if n.named != nil {
			files = append(files, fileGroup{files: []fileName{*n.named}, list: true, check: checkNetworks})
		}
	}
	return files
}
