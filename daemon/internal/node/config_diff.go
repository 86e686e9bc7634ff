package node

import (
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

// differences lists the changes between two configurations.
func differences(old, then running) []api.Difference {
	changes := config.Diff(withoutRegistered(old.withNames()), withoutRegistered(then.withNames()))
	if len(changes) == 0 {
		return nil
	}
	conceal := func(text string) string { return then.listed.ConcealText(old.listed.ConcealText(text)) }
	all := make([]api.Difference, len(changes))
	for i, c := range changes {
		all[i] = api.Difference{Path: conceal(c.Path), Text: conceal(c.String())}
	}
	return all
}
