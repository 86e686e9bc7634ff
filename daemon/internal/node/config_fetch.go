package node

import (
	"context"
	"errors"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

// The saved shared configuration may need a variable that the operator has removed, because the cluster's current revision
// no longer uses it. Such a node starts twice. The first start has only the node's settings, applies nothing, and fetches
// the current revision. The second start is an ordinary one with that revision.

// ErrFetched is the result of Node.Run after the first of these starts. The caller starts again with the same State.
var ErrFetched = errors.New("the saved shared configuration lacks a variable, so lbd has fetched the current one")

const (
	fetchTime  = time.Minute // how long a starting node tries to reach the store
	fetchEvery = 250 * time.Millisecond
)

// fetchCurrent puts the store's newest revision into the State, and returns ErrFetched. If it gets no revision that is
// valid on this node, its error names the missing variables. It returns nil if ctx ends.
func (lc *Lifecycle) fetchCurrent(ctx context.Context) error {
	s := lc.state
	lc.log.Warn("fetching the shared configuration, because the saved one lacks a variable", "error", rejection(s.lacking))
	bounded, cancel := context.WithTimeout(ctx, fetchTime)
	defer cancel()
	next, err := lc.newestSource(bounded)
	for err != nil && bounded.Err() == nil {
		time.Sleep(fetchEvery)
		next, err = lc.newestSource(bounded)
	}
	switch {
	case ctx.Err() != nil:
		return nil
	case err != nil:
		lc.log.Error("fetch the shared configuration", "err", err)
		return s.lacking
	}
	next.edited = "" // see InSharedConfig
	c, err := next.load(lc.origin.Filters, nil)
	if err != nil {
		return err
	}
	if next.revision != s.source.revision {
		s.trial = nil
	}
	s.source, s.config, s.lacking = next, c, nil
	return ErrFetched
}

// newestSource returns the source with the store's newest revision, or the saved source if the store has nothing newer.
func (lc *Lifecycle) newestSource(ctx context.Context) (source, error) {
	saved := lc.current()
	head, err := lc.replica.Head(ctx)
	if err != nil || !saved.local().Needs(head) {
		return saved.source, err
	}
	files, err := lc.replica.Files(ctx, head.Entry)
	return saved.at(head, files), err
}

// prepareFetch selects the node's settings alone, if the shared configuration was rejected for a missing variable and
// may have a successor in a store.
func (s *State) prepareFetch() {
	if !config.LacksVariable(s.rejected) || s.source.revision.Generation.IsZero() {
		return
	}
	settings := s.source
	settings.objects = nil
	if c, err := settings.parse(s.origin.Filters, nil); err == nil && c.Cluster != nil {
		s.config, s.lacking, s.rejected = c, s.rejected, nil
	}
}
