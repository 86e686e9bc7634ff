package stock

import (
	"net/url"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
)

// Form says how conditions read the value of a header that a filter has verified. The value alone cannot tell: the claims
// "x,admin" and ["x", "admin"] give the same text, but only the second has the member admin.
type Form uint8

// The forms.
const (
	Plain      Form = iota // one value
	CommaList              // a gateway's value, which also matches whole
	Claim                  // one percent-encoded value
	ClaimList              // percent-encoded values between commas
	ClaimWords             // percent-encoded values between spaces
	Unknown                // the filter has not run, as in an explanation
)

// Matches reports whether a member of a value is accepted.
func (f Form) Matches(value string, accepts func(string) bool) bool {
	separator := ","
	switch {
	case f == Plain:
		return accepts(value)
	case f == Claim:
		return accepts(unescapeClaim(value))
	case f == ClaimWords:
		separator = " "
	case f == CommaList && strings.Contains(value, ",") && accepts(value):
		return true
	}
	for member := range strings.SplitSeq(value, separator) {
		if f == CommaList {
			member = strings.Trim(member, " \t")
		} else {
			member = unescapeClaim(member)
		}
		if accepts(member) {
			return true
		}
	}
	return false
}

// unescapeClaim decodes the percent escapes of a claim. Any other "%" stands for itself.
func unescapeClaim(text string) string {
	if !strings.Contains(text, "%") {
		return text
	}
	var b strings.Builder
	for ; text != ""; text = text[1:] {
		if decoded, err := url.PathUnescape(text[:min(3, len(text))]); text[0] == '%' && err == nil {
			b.WriteString(decoded)
			text = text[2:]
		} else {
			b.WriteByte(text[0])
		}
	}
	return b.String()
}

// Verified returns the headers in Identity that the filter has set once its turn is over, so that the conditions of later
// filters can test them. Headers that clients may send too, such as Authorization, are not among them.
func (f *Filter) Verified() (names []string) {
	for _, name := range f.Identity {
		if f.Verifies(name) {
			names = append(names, name)
		}
	}
	return names
}

// Verifies reports whether Verified has a name.
func (f *Filter) Verifies(name string) bool {
	isSame := func(own string) bool { return strings.EqualFold(own, name) && !httpfield.BelongsToClient(own) }
	return (f.Request != nil || f.Subrequest != nil) && slices.ContainsFunc(f.Identity, isSame)
}
