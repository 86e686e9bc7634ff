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

// Bounds of the data of a registry. A decoded value is far larger than its text.
const (
	maxValues     = 2_000_000               // in a JSON message; Consul has about 150 per instance
	maxListValues = 50 * config.MaxBackends // words and marks in a list of backends
	maxKey        = 4096                    // bytes of a key of etcd
	maxAddress    = 64                      // bytes, with the zone
)

// onlyAddresses skips backends that are no IP addresses. Otherwise a registry could publish a Unix
// socket of this host, and direct the health checks of root to it.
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

// countTokens estimates the tokens of YAML before the scanner allocates them: each word, and each
// mark other than a dot (YAML 1.2, section 5.3).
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

// valueLimit is a reader of JSON that fails after maxValues values, which it counts by their commas.
type valueLimit struct {
	io.Reader
	values int
}

func (l *valueLimit) Read(p []byte) (int, error) {
	n, err := l.Reader.Read(p)
	if l.values += bytes.Count(p[:n], []byte(",")); l.values > maxValues {
		return 0, fmt.Errorf("it has more than %d values", maxValues)
	}
	return n, err
}

// maxKept bounds the bytes that the changes of one watch add to the state of a source.
const maxKept = 16 << 20
