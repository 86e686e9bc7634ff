package telemetry

import (
	"slices"
	"strings"
	"unsafe"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/urlquery"
)

// This file masks the secrets in the queries of URLs before they reach a log.
//
// A Redactor never changes, and may be used concurrently. Start at Redactor.Text.

// mask is the text that replaces a secret. It follows OpenTelemetry's convention.
const mask = "REDACTED"

// defaultSecrets are the parameter names that "default" stands for in log.redact. They cover OAuth, SAML, CAS, signed
// URLs and common APIs. docs/reference/log.md lists them.
var defaultSecrets = []string{
	"*token*", "*passw*", "*secret*", "*signature*", "*credential*", "*key", "*assertion", "*jwt", "*sessionid",
	"auth", "authorization", "code", "code_verifier", "otp", "pass", "pwd", "samlresponse", "session", "session_id", "sig", "ticket",
}

// Redactor selects the parameters whose values are secret. The zero value selects none.
type Redactor struct{ list httpfield.Globs }

// NewRedactor compiles the setting log.redact.
func NewRedactor(patterns []string) Redactor {
	if i := slices.Index(patterns, "default"); i >= 0 {
		patterns = slices.Concat(patterns[:i], defaultSecrets, patterns[i+1:])
	}
	return Redactor{httpfield.NewGlobs(patterns)}
}

// Text returns text with the secrets in its URL queries masked. If there are secrets, the result is built at the end of
// *memory, and is valid until that buffer is overwritten. Otherwise nothing is copied.
//
// Everything from a "?" to the end of the line counts as a query. A parameter may begin after "?", "&", ";" or "#".
// Escaped characters count too, so the token in next=%2Fa%3Ftoken%3D1 is found. A secret value is masked up to the next
// "&" or white space.
func (n Redactor) Text(memory *[]byte, text string) string {
	at := strings.IndexByte(text, '?')
	if at < 0 || n.list == nil {
		return text
	}
	out, copied := *memory, 0
	for name := at; at < len(text); { // name is the start of the current name, or -1 inside a value
		c, size := urlquery.FirstByte(text[at:])
		at += size
		switch {
		case c == '?' || c == '&' || c == ';' || c == '#':
			name = at
		case c == '\n' && size == 1:
			rest, _, _ := strings.Cut(text[at:], "?")
			at += len(rest)
		case c == '=' && name >= 0:
			if n.isSecret(text[name : at-size]) {
				if length := lengthOfValue(text[at:]); length > 0 {
					out = append(append(out, text[copied:at]...), mask...)
					at += length
					copied = at
				}
			}
			name = -1
		}
	}
	if copied == 0 {
		return text
	}
	from := len(*memory)
	*memory = append(out, text[copied:]...)
	return unsafe.String(&(*memory)[from], len(*memory)-from)
}

func lengthOfValue(text string) int {
	if end := strings.IndexAny(text, "& \r\n"); end >= 0 {
		return end
	}
	return len(text)
}

// isSecret reports whether a parameter's value must be masked. It decodes the name first. It also looks at the parts of
// names with brackets, such as user[password] and token[], which PHP and Rails use.
func (n Redactor) isSecret(name string) bool {
	var memory [128]byte
	plain := memory[:0]
	for name != "" && len(plain) < len(memory) {
		c, size := urlquery.FirstByte(name)
		plain, name = append(plain, c), name[size:]
	}
	name = strings.TrimRight(unsafe.String(&memory[0], len(plain)), "[]")
	open := strings.LastIndexByte(name, '[')
	return n.list.Matches(name) || open >= 0 && n.list.Matches(name[open+1:])
}
