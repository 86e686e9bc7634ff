package discover

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
)

// These limit the data accepted from a registry, because a decoded value takes far more memory than its text.
const (
	maxValues     = 2_000_000               // per JSON message; Consul sends about 150 per instance
	maxListValues = 50 * config.MaxBackends // YAML tokens in a list of backends; see countTokens
	maxKey        = 4096                    // bytes in an etcd key
	maxAddress    = 64                      // bytes, including the zone
)

// onlyAddresses skips backends whose address is not an IP address. Without this check, a registry could name a Unix
// socket on this host, and the health checks would connect to that socket as root.
func onlyAddresses(all Answer) Answer {
	out := Answer{Backends: make([]config.Backend, 0, len(all.Backends)), Skipped: slices.Clone(all.Skipped), Good: all.Good}
	for _, b := range all.Backends {
		if _, err := netip.ParseAddrPort(b.Address); err != nil || len(b.Address) > maxAddress {
			out.skip(fmt.Sprintf("backend %.100q", b.Address), errNoAddress)
			continue
		}
		out.Backends = append(out.Backends, b)
	}
	return out
}

var errNoAddress = errors.New("it is not an IP address with a port; list Unix sockets in the pool or in a file")

// parseList reads a list of backends from a registry.
func parseList(name string, text []byte) (Answer, error) {
	if len(text) > maxFile || countTokens(text) > maxListValues {
		return Answer{}, fmt.Errorf("%s has more than %d bytes or %d values", name, maxFile, maxListValues)
	}
	return parseBackends(name, text)
}

// parseBackends reads a list of backends of any size.
func parseBackends(name string, text []byte) (Answer, error) {
	found, skipped, err := config.ParseBackends(name, text)
	answer := Answer{Backends: found}
	for _, e := range skipped {
		answer.Skipped = append(answer.Skipped, e)
	}
	return answer, err
}

// countTokens estimates the number of YAML tokens in text, before the scanner allocates memory for them. Each word
// counts as a token, and so does each punctuation mark other than a dot (YAML 1.2, section 5.3).
func countTokens(text []byte) (n int) {
	inWord := false
	for _, c := range text {
		isWord := c == '.' || c >= 0x80 || '0' <= c && c <= '9' || 'a' <= c|0x20 && c|0x20 <= 'z'
		if c > ' ' && !(isWord && inWord) || c == '\n' {
			n++
		}
		inWord = isWord
	}
	return n
}

// valueLimit is a JSON reader that fails after maxValues values. It estimates the number of values by counting commas.
type valueLimit struct {
	io.Reader
	values int
}

func (l *valueLimit) Read(p []byte) (int, error) {
	n, err := l.Reader.Read(p)
	l.values += bytes.Count(p[:n], []byte(","))
	if l.values > maxValues {
		return 0, fmt.Errorf("it has more than %d values", maxValues)
	}
	return n, err
}

// maxKept limits how many bytes of changes one watch may receive, so that a source's state cannot grow without bound.
const maxKept = 16 << 20
