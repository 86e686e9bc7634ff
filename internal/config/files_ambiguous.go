package config

import (
	"bytes"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"sync"

	"github.com/cirque-lb/lb/internal/netlist"
	"github.com/cirque-lb/lb/internal/textfile"
	"github.com/cirque-lb/lb/internal/valuelist"
)

// A line of a list is ambiguous if it parses, but probably does not say what its author meant. Such a line never comes into
// force. One that is in use keeps its meaning, so it is a Refusal and no error of ReadFiles. The message identifies the
// line: it has no line number, because lines move.

// A ListChecker remembers its last results, because it is asked at every change of a backend, and a list can have a million
// lines. The zero value is ready, and may be used concurrently.
type ListChecker struct {
	mu   sync.Mutex
	last map[listRules]checkedList
}

type checkedList struct {
	text     []byte
	refusals Errors
}

// AmbiguousLists returns a Refusal for each ambiguous line in the configuration's lists.
func (lc *ListChecker) AmbiguousLists(c *Config, files map[string][]byte) (all Errors) {
	lc.mu.Lock()
	defer lc.mu.Unlock()
	lists, checked := c.listRules(), map[listRules]checkedList{}
	for _, name := range keys(lists) {
		list, text := lists[name], files[Present(files, name)]
		result, isKnown := lc.last[list]
		if !isKnown || !bytes.Equal(result.text, text) {
			result.refusals = list.refusals(text)
		}
		checked[list] = checkedList{text, result.refusals}
		all = append(all, result.refusals...)
	}
	lc.last = checked
	return all
}

func (l listRules) refusals(text []byte) (all Errors) {
	for e := range l.ambiguousLines(text) {
		all = append(all, e)
		// A list that grants has no bound, or a new line could hide behind those in use.
		if !l.grantsNetworks && len(all) == maxErrors {
			break
		}
	}
	return all
}

// WithoutNewAmbiguities returns the text of a list in which the ambiguous lines are blank, except those that it had before.
// It also returns the first blanked line's Refusal. If there is none, the text is unchanged.
func (c *Config) WithoutNewAmbiguities(name string, before, text []byte) (_ []byte, first *Error) {
	list, known, added := c.listRules()[name], map[string]bool{}, map[int]bool{}
	for e := range list.ambiguousLines(before) {
		known[e.Message] = true
	}
	for e := range list.ambiguousLines(text) {
		if known[e.Message] {
			continue
		}
		added[e.Line] = true
		if first == nil {
			first = e
		}
	}
	return withBlankLines(text, added), first
}

// WithoutCutLines returns those lists among the files whose last line seems to be cut off, each without that line.
func (c *Config) WithoutCutLines(files map[string][]byte) map[string][]byte {
	all := map[string][]byte{}
	for name, list := range c.listRules() {
		// No cut leaves 10.1.2.3/8, and the line may have been in use.
		_, written := netlist.CutLine(files[name])
		isWhole := written.Bits() > written.Addr().BitLen()/10
		if e := list.cutLine(files[name]); e != nil && !isWhole {
			all[name] = withBlankLines(files[name], map[int]bool{e.Line: true})
		}
	}
	return all
}

func withBlankLines(text []byte, blank map[int]bool) []byte {
	if len(blank) == 0 {
		return text
	}
	kept := make([]byte, 0, len(text))
	for number, line := range textfile.Lines(textfile.Decode(text)) {
		if !blank[number] {
			kept = append(kept, line...)
		}
		kept = append(kept, '\n')
	}
	if unfinished, _ := textfile.UnfinishedLine(text); unfinished != 0 {
		return bytes.TrimSuffix(kept, []byte("\n"))
	}
	return kept
}

// listRules sums up the uses of a list that decide which of its lines are ambiguous.
type listRules struct {
	name                                       string
	hasNetworks, grantsNetworks, hasSubstrings bool
}

func (c *Config) listRules() map[string]listRules {
	all := map[string]listRules{}
	for i := range c.files {
		g := &c.files[i]
		if g.list == 0 {
			continue
		}
		l := all[g.files[0].name]
		l.name = g.files[0].name
		l.hasNetworks = l.hasNetworks || g.list == listOfNetworks
		l.grantsNetworks = l.grantsNetworks || g.list == listOfNetworks && g.mayGrant
		l.hasSubstrings = l.hasSubstrings || g.hasSubstrings
		all[l.name] = l
	}
	return all
}

func (l listRules) ambiguousLines(text []byte) iter.Seq[*Error] {
	return func(yield func(*Error) bool) {
		cut := l.cutLine(text)
		if cut != nil && !yield(cut) {
			return
		}
		if l.grantsNetworks { // published block lists have host bits on purpose
			for line, written := range netlist.HostBitLines(text) {
				isReported := cut != nil && cut.Line == line
				if !isReported && !yield(l.hostBits(line, written, hostBitsHint(written))) {
					return
				}
			}
		}
		if l.hasNetworks {
			const hint = "write one network on each line, such as 10.0.0.0/8, and begin a comment with #"
			for line, network := range netlist.AmbiguousLines(text) {
				if !yield(l.refusal(line, hint, "the line of %s in %s has a second address or a mask", network.Addr(), l.name)) {
					return
				}
			}
		}
	}
}

// cutLine returns the Refusal for a last line that seems to be cut off, or nil.
func (l listRules) cutLine(text []byte) *Error {
	const hint = "the file seems to be cut off; if it is whole, "
	if line, written := netlist.CutLine(text); line != 0 && l.hasNetworks {
		return l.hostBits(line, written, hint+hostBitsHint(written))
	}
	if line, value := valuelist.CutLine(text); line != 0 && l.hasSubstrings {
		// The value is too short to be a secret.
		return l.refusal(line, hint+"end it with a line break", "%s ends with the short line %q", l.name, value)
	}
	return nil
}

func (l listRules) hostBits(line int, written netip.Prefix, hint string) *Error {
	return l.refusal(line, hint, "%s in %s has host bits set", written, l.name)
}

func hostBitsHint(written netip.Prefix) string {
	return fmt.Sprintf("write %s for one address, or %s for the whole network", written.Addr(), written.Masked())
}

func (l listRules) refusal(line int, hint, format string, args ...any) *Error {
	e := Refusal(CodeFileContent, l.name, hint, format, args...)
	e.Line, e.Column = line, 1
	return e
}

// searchesFor reports whether a condition uses the named file with `contains`.
func (c *Conditions) searchesFor(name string) bool {
	for _, byName := range []map[string]Values{c.Header, c.Query, c.Cookie, c.Certificate} {
		for _, values := range byName {
			if slices.Contains(values, containsMark+name) {
				return true
			}
		}
	}
	return false
}
