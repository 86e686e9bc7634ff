package main

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// guideCase is a configuration of a peer and its translation, with requests for some rows of a guide.
type guideCase struct {
	name     string
	sections map[string]string // peer, lbd and careless
	rows     []rowUse
	probes   []probe
}

type rowUse struct {
	name, omits string
	probes      int
}

// probe is a request with the results that the sections must have.
type probe struct {
	request
	options map[string]string // those that a request of a site lacks
	want    map[string]string // by section
}

var probeLine = regexp.MustCompile(`^(\S+) (?:(https?)://([^/]+))?(/\S*)(?: \| (.+?))? -> (.+?)(?: <> (.+?))?(?: !! (.+))?$`)

func readCases(t *testing.T, file string) (all []*guideCase) {
	var c *guideCase
	section := ""
	for i, line := range strings.Split(read(t, file), "\n") {
		word, rest, _ := strings.Cut(line, " ")
		switch text, indented := strings.CutPrefix(line, "  "); {
		case line == "" || line[0] == '#':
		case word == "==":
			c = &guideCase{name: rest, sections: map[string]string{}}
			all = append(all, c)
		case word == "peer" || word == "lbd" || word == "careless":
			section = word
		case word == "row":
			name, omits, _ := strings.Cut(rest, " -- without ")
			c.rows, section = append(c.rows, rowUse{name: name, omits: omits}), ""
		case indented && section != "":
			c.sections[section] += text + "\n"
		default:
			p, ok := parseProbe(text, fmt.Sprint(file, ":", i+1))
			if !ok || len(c.rows) == 0 {
				t.Fatalf("%s is no request of a row", p.place)
			}
			c.probes = append(c.probes, p)
			c.rows[len(c.rows)-1].probes++
		}
	}
	return all
}

func parseProbe(line, place string) (p probe, ok bool) {
	p.place = place
	m := probeLine.FindStringSubmatch(line)
	if m == nil {
		return p, false
	}
	p.method, p.scheme, p.host, p.target = m[1], cmp.Or(m[2], "http"), cmp.Or(m[3], "site.example"), m[4]
	p.want = map[string]string{"peer": m[6], "lbd": cmp.Or(m[7], m[6]), "careless": m[8]}
	p.options = map[string]string{}
	for option := range strings.SplitSeq(m[5], " | ") {
		switch name, value, _ := strings.Cut(option, " "); name {
		case "":
		case "@times", "@cookies", "@until", "@hold", "@port", "@proxy", "@tls12", "@unfinished", "@idle", "@alpn":
			p.options[name] = cmp.Or(value, "1")
		case "@pad":
			size, _ := strconv.Atoi(value)
			p.header += "x-pad: " + strings.Repeat("x", size) + "\r\n"
		default:
			if !p.add(option) {
				return p, false
			}
		}
	}
	return p, true
}

// unmet returns the first part of an expectation that a result does not meet, or "".
func (r result) unmet(want string) string {
	for i, part := range strings.Split(want, " | ") {
		key, test := "outcome", part
		if at := strings.IndexAny(part, "=~"); i > 0 {
			key, test = part[:at], strings.TrimPrefix(part[at:], "=")
		}
		if pattern, ok := strings.CutPrefix(test, "~"); ok && !regexp.MustCompile(pattern).MatchString(r[key]) || !ok && r[key] != test {
			return fmt.Sprintf("%s is %.300q, want %q", key, r[key], test)
		}
	}
	return ""
}

// text returns a whole configuration. Most sections omit their listener and their pools.
func (c *guideCase) text(p program, section string) string {
	return p.complete(c.sections[section])
}
