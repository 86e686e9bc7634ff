package telemetry

import (
	"regexp"
	"slices"
	"strings"
	"unsafe"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/urlquery"
	"github.com/cirque-lb/lb/l7"
)

// This file masks the secrets in URLs before they reach a log.
//
// A Redactor never changes, and may be used concurrently. Start at Redactor.Text.

// mask is the text that replaces a secret. It follows OpenTelemetry's convention.
const mask = "REDACTED"

// defaultSecrets are the parameter names that "default" stands for in log.redact. They cover OAuth, SAML, CAS, signed
// URLs and common APIs. docs/reference/log.md lists them.
var defaultSecrets = []string{
	"*token*", "*passw*", "*secret*", "*signature*", "*credential*", "*key", "*assertion", "*jwt",
	"*session", "*sessionid", "*session_id", "*sessid", "aspsessionid*", "cfid", "sid", "*_sid",
	"auth", "authorization", "code", "code_verifier", "otp", "pass", "pwd", "samlresponse", "sig", "ticket",
	"*passphrase", "*passcode", "*auth_code", "authcode", "authorization_code", "*reset_code", "resetcode", "oobcode", "oob_code",
}

// Redactor selects the parameters whose values are secret. The zero value selects none.
type Redactor struct {
	list    httpfield.Globs
	cookies []string
}

// NewRedactor compiles the setting log.redact. It also takes the names of secret cookies.
func NewRedactor(patterns []string, cookies ...string) Redactor {
	if i := slices.Index(patterns, "default"); i >= 0 {
		patterns = slices.Concat(patterns[:i], defaultSecrets, patterns[i+1:])
	}
	return Redactor{httpfield.NewGlobs(patterns), cookies}
}

// header returns a request's fields with the secret cookies masked. It copies them only if there is such a cookie.
func (n Redactor) header(h l7.Header) l7.Header {
	for _, name := range n.cookies {
		h = httpfield.ReplaceCookie(h, name, mask)
	}
	return h
}

// Text returns text with the secrets in its URLs masked. If there are secrets, the result is built at the end of *memory,
// and is valid until that buffer is overwritten. Otherwise nothing is copied.
func (n Redactor) Text(memory *[]byte, text string) string {
	if n.list == nil {
		return text
	}
	hasHost := strings.Contains(text, "://") || strings.Contains(text, "%2F%2F") || strings.Contains(text, "%2f%2f")
	if hasHost && (strings.Contains(text, "@") || strings.Contains(text, "%40")) {
		text = maskGroups(memory, text, urlPassword, nil)
		text = maskGroups(memory, text, nestedPassword, nil)
	}
	if strings.Contains(text, "/(") {
		text = maskGroups(memory, text, cookielessSession, nil)
	}
	if strings.Contains(text, ";") && strings.Contains(text, "=") {
		text = maskGroups(memory, text, pathParameter, n.isSecret)
	}
	return n.queries(memory, text)
}

// inAuthority matches a character of an escaped URL other than the "/", "?" or "#" that ends its authority. In a URL that is
// not escaped, %2F is a part of the password.
const inAuthority = `(?:[^\s/?#&%]|%(?:[^23\s/?#&]|2[^3F\s/?#&]|3[^F\s/?#&]))`

// The last group of each expression is the secret. URLs that are nested in a query have their punctuation escaped.
var (
	urlPassword    = regexp.MustCompile(`(?i)(?::|%3A)//[^\s/?#&@]*?(?::|%3A)([^\s/?#&]+)(?:@|%40)`)
	nestedPassword = regexp.MustCompile(`(?i)(?::|%3A)%2F%2F` + inAuthority + `*?(?::|%3A)(` + inAuthority + `+)(?:@|%40)`)
	// ASP.NET puts the session and the login ticket into a segment such as /(S(id)F(ticket))/.
	cookielessSession = regexp.MustCompile(`/\(((?:[A-Z]\([^()/]*\))+)\)`)
	pathParameter     = regexp.MustCompile(`;([^\s;/?=&]+)=([^\s;/?&#"]+)`) // as in /cart;jsessionid=1
)

// maskGroups masks the last group in each match of an expression. If isSecret is not nil, it selects matches by their
// first group.
func maskGroups(memory *[]byte, text string, re *regexp.Regexp, isSecret func(name string) bool) string {
	out, copied := *memory, 0
	for _, at := range re.FindAllStringSubmatchIndex(text, -1) {
		if isSecret == nil || isSecret(text[at[2]:at[3]]) {
			out, copied = append(append(out, text[copied:at[len(at)-2]]...), mask...), at[len(at)-1]
		}
	}
	return withRest(memory, out, text, copied)
}

// withRest completes a masked text. out is *memory with the masked form of text[:copied] appended.
func withRest(memory *[]byte, out []byte, text string, copied int) string {
	if copied == 0 {
		return text
	}
	from := len(*memory)
	*memory = append(out, text[copied:]...)
	return unsafe.String(&(*memory)[from], len(*memory)-from)
}

// queries masks the secret parameters in queries.
//
// Everything from a "?" to the end of the line counts as a query. A parameter may begin after "?", "&", ";" or "#".
// Escaped characters count too, so the token in next=%2Fa%3Ftoken%3D1 is found. A secret value is masked up to the next
// "&" or white space.
func (n Redactor) queries(memory *[]byte, text string) string {
	at := strings.IndexByte(text, '?')
	if at < 0 {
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
	return withRest(memory, out, text, copied)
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
