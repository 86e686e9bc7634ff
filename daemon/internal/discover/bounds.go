package discover

import (
	"bytes"
	"fmt"
	"io"

	"github.com/cirque-lb/lb/internal/config"
)

// These limit the data accepted from a registry, because a decoded value takes far more memory than its text.
const (
	maxValues     = 2_000_000               // per JSON message; Consul sends about 150 per instance
	maxListValues = 50 * config.MaxBackends // YAML tokens in a list of backends; see countTokens
	maxKey        = 4096                    // bytes in an etcd key
)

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
