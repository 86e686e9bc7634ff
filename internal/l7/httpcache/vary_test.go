package httpcache

import (
	"fmt"
	"strings"
	"testing"
)

func TestVaryNamesAreSortedAndUnique(t *testing.T) {
	for _, c := range []struct {
		name, response, want string
		ok                   bool
	}{
		{"no field", "", "", true},
		{"empty members", "Vary: ,|Vary:", "", true},
		{"two lines", "Vary: Foo, Bar|Vary: bar , BAZ", "bar,baz,foo", true},
		{"9110 12.5.5: *", "Vary: *", "", false},
		{"9110 12.5.5: * among names", "Vary: foo, *", "", false},
		{"9110 12.5.5: * after an empty line", "Vary: ,|Vary: *", "", false},
		{"a name with a space", "Vary: foo bar", "", false},
		{"as many names as MaxVary", "Vary: a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p", "a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p", true},
		{"more names than MaxVary", "Vary: a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p,q", "", false},
	} {
		got, ok := VaryNames(fieldsOf(c.response))
		if ok != c.ok || ok && got != c.want {
			t.Errorf("%s: %q, %v, want %q, %v", c.name, got, ok, c.want, c.ok)
		}
	}
}

func TestMergeVaryIsTheUnion(t *testing.T) {
	for _, c := range [][3]string{{"", "", ""}, {"a", "", "a"}, {"", "a", "a"}, {"a,c", "b,c", "a,b,c"}} {
		if got, ok := MergeVary(c[0], c[1]); got != c[2] || !ok {
			t.Errorf("%q and %q: %q, %v, want %q", c[0], c[1], got, ok, c[2])
		}
	}
	var many []string
	for i := range MaxVary {
		many = append(many, fmt.Sprintf("n%02d", i))
	}
	if _, ok := MergeVary(strings.Join(many, ","), "x"); ok {
		t.Error("a union of more than MaxVary names was accepted")
	}
}

func TestRequestsShareAResponseWhenTheirValuesMeanTheSame(t *testing.T) {
	for _, c := range []struct {
		name, vary, a, b string
		same             bool
	}{
		{"equal values", "foo", "Foo: 1", "foo: 1", true},
		{"other values", "foo", "Foo: 1", "Foo: 2", false},
		{"other fields", "foo", "Foo: 1|Bar: 1", "Foo: 1|Bar: 2", true},
		{"9111 4.1: absent", "foo", "Foo: 1", "", false},
		{"9111 4.1: absent and empty", "foo", "Foo:", "", false},
		{"9111 4.1: absent in both", "bar,foo", "Foo: 1", "Foo: 1", true},
		{"9111 4.1: two lines", "foo", "Foo: 1|Foo: 2", "Foo: 1, 2", true},
		{"9111 4.1: whitespace around commas", "foo", "Foo: 1,2", "Foo: 1 , 2", true},
		{"9111 4.1: whitespace in strings", "foo", `Foo: "1,2"`, `Foo: "1, 2"`, false},
		{"9111 4.1: other order", "foo", "Foo: 1,2", "Foo: 2,1", false},
		{"9111 4.1: case", "foo", "Foo: a", "Foo: A", false},
		{"values that move to the next field", "bar,foo", "Bar: 1|Foo: 2", "Bar: 1,2", false},
		{"an empty member", "foo", "Foo: 1", "Foo: 1,", false},
		{"9110 12.5.4: case and space", "accept-language", "Accept-Language: en,de;q=0.5", "Accept-Language: EN, de; q=0.5", true},
		{"9110 12.5.4: order, which some backends respect", "accept-language", "Accept-Language: en, de", "Accept-Language: de, en", false},
		{"9110 12.5.3: order and weight", "accept-encoding", "Accept-Encoding: gzip, BR;q=0.5", "Accept-Encoding: br, gzip", true},
		{"a refusal, which some backends miss", "accept-encoding", "Accept-Encoding: gzip, br;q=0.00", "Accept-Encoding: gzip", false},
		{"text after a coding", "accept-encoding", "Accept-Encoding: identity x", "Accept-Encoding: identity", false},
		{"text without a coding", "accept-encoding", "Accept-Encoding: ; x", "Accept-Encoding: identity", false},
		{"text after a weight", "accept-encoding", "Accept-Encoding: br;q=1 x", "Accept-Encoding: br", false},
		{"a space in a coding", "accept-encoding", "Accept-Encoding: *, g zip;q=0", "Accept-Encoding: *, gzip;q=0", false},
		{"9110 12.4.2: too many digits", "accept-encoding", "Accept-Encoding: gzip;q=0.0001", "Accept-Encoding: gzip", false},
		{"9110 12.4.2: the full weight", "accept-encoding", "Accept-Encoding: gzip;q=1.0, br;q=1", "Accept-Encoding: gzip, br", true},
		{"9110 12.5.3: a weight near 0", "accept-encoding", "Accept-Encoding: gzip, br;q=0.001", "Accept-Encoding: gzip", false},
		{"9110 12.5.3: the implied identity", "accept-encoding", "Accept-Encoding: gzip, identity", "Accept-Encoding: gzip", true},
		{"9110 12.5.3: a refused identity", "accept-encoding", "Accept-Encoding: gzip, identity;q=0", "Accept-Encoding: gzip", false},
		{"9110 12.5.3: any coding", "accept-encoding", "Accept-Encoding: gzip, *", "Accept-Encoding: gzip", false},
		{"9110 12.5.3: no other coding", "accept-encoding", "Accept-Encoding: gzip, *;q=0", "Accept-Encoding: gzip, *", false},
		{"9110 12.5.3: any coding but one", "accept-encoding", "Accept-Encoding: *, gzip;q=0", "Accept-Encoding: *", false},
		{"9110 12.5.3: only identity", "accept-encoding", "Accept-Encoding: identity, *;q=0", "Accept-Encoding: *;q=0", false},
		{"9110 12.5.3: absent", "accept-encoding", "", "Accept-Encoding:", false},
		{"9842 6.2: dictionaries are never in stored responses", "accept-encoding", "Accept-Encoding: gzip, dcb, dcz",
			"Accept-Encoding: gzip", true},
		{"a tab in a language", "accept-language", "Accept-Language: de;\tq=0.5", "Accept-Language: de;q=0.5", true},
		{"empty and repeated codings", "accept-encoding", "Accept-Encoding: br,,BR", "Accept-Encoding: br", true},
		{"codings of the same length", "accept-encoding", "Accept-Encoding: zstd, gzip", "Accept-Encoding: gzip, zstd", true},
		{"another second coding", "accept-encoding", "Accept-Encoding: br, gzip", "Accept-Encoding: br, zstd", false},
		{"the order around a wildcard", "accept-encoding", "Accept-Encoding: br, *", "Accept-Encoding: *, br", false},
		{"the smallest weight", "accept-encoding", "Accept-Encoding: br;q=0.001", "Accept-Encoding: br", true},
		{"a weight of zero", "accept-encoding", "Accept-Encoding: br;q=0.0", "Accept-Encoding: br", false},
		{"a weight with a letter", "accept-encoding", "Accept-Encoding: br;q=0.x", "Accept-Encoding: br", false},
		{"more codings than maxCodings", "accept-encoding", "Accept-Encoding: a,b,c,d,e,f,g,h,i,j,k,l,m",
			"Accept-Encoding: a,b,c,d,e,f,g,h,i,j,k,l", false},
	} {
		a, b := AppendVariant(nil, c.vary, fieldsOf(c.a)), AppendVariant(nil, c.vary, fieldsOf(c.b))
		if same := string(a) == string(b); same != c.same {
			t.Errorf("%s: %q and %q, want equal: %v", c.name, a, b, c.same)
		}
	}
}
