package node

import (
	"bytes"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
)

// refuseLargePoolsAndColumns stands for the rules of a later build, in testdata/node/refusals.txt.
func refuseLargePoolsAndColumns(c *config.Config, files map[string][]byte) (all config.Errors) {
	for _, p := range c.Pools {
		if len(p.Backends) > 2 {
			all = append(all, config.Refusal(config.CodeRange, "", "remove some", "pool %s has more than 2 backends", p.Name))
		}
	}
	for _, name := range c.Lists() {
		if bytes.Contains(files[name], []byte(" ")) {
			all = append(all, config.Refusal(config.CodeFileContent, name, "write one network on each line", "a line has two columns"))
		}
	}
	return all
}

// storeAs saves the newest generation once more, as an earlier build would have written it.
func (l *lab) storeAs(word, earlier string) {
	r, _, _, err := l.state.dir.Last()
	if err != nil {
		l.t.Fatal(err)
	}
	r.Generation.Counter++
	r.Settings, r.Objects = strings.ReplaceAll(r.Settings, word, earlier), strings.ReplaceAll(r.Objects, word, earlier)
	if err := l.state.dir.Commit(r, nil); err != nil {
		l.t.Fatal(err)
	}
}
