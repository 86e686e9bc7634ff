package discover

import (
	"net/netip"
	"os"
	"strings"
	"time"
)

const (
	etcHosts = "/etc/hosts"
	hostsTTL = 5 * time.Second // as in the resolver of the standard library
)

// inHostsFile returns the addresses of a name in a file with the format of hosts(5). As in the C library, a file
// that cannot be read has no names.
func inHostsFile(path, name string) (all []netip.Addr) {
	text, _ := os.ReadFile(path)
	name = strings.TrimSuffix(name, ".")
	for line := range strings.Lines(string(text)) {
		line, _, _ = strings.Cut(line, "#")
		address := ""
		for field := range strings.FieldsSeq(line) {
			if address == "" {
				address = field
			} else if strings.EqualFold(strings.TrimSuffix(field, "."), name) {
				if a, err := netip.ParseAddr(address); err == nil {
					all = append(all, a)
				}
			}
		}
	}
	return all
}
