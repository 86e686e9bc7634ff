package engine

import "slices"

// Tried lists the backends that a request or a TCP client has tried, with one entry for each attempt. Backends are
// compared by pool and address, so the list stays valid when their health or the configuration changes.
type Tried []*Backend

func (t Tried) has(b *Backend) bool { return slices.ContainsFunc(t, b.isSame) }

func (b *Backend) isSame(other *Backend) bool { return b.ID() == other.ID() }

// positionsIn returns the index in `all` of each entry that occurs there.
func (t Tried) positionsIn(all []*Backend) (positions []int) {
	for _, b := range t {
		if i := slices.IndexFunc(all, b.isSame); i >= 0 {
			positions = append(positions, i)
		}
	}
	return positions
}

// leftOf returns the number of backends in the lists, less the attempts that they have had.
func (t Tried) leftOf(regular, spare []*Backend) int {
	return len(regular) + len(spare) - len(t.positionsIn(regular)) - len(t.positionsIn(spare))
}

// Undo removes the last entry if it is b, because b has not had the attempt after all.
func (t *Tried) Undo(b *Backend) {
	if last := len(*t) - 1; last >= 0 && (*t)[last] == b {
		*t = (*t)[:last]
	}
}

// Replace records that a queue has sent the client to b, instead of the backend that was picked.
func (t *Tried) Replace(picked, b *Backend) {
	t.Undo(picked)
	*t = append(*t, b)
}

// HasUntried reports whether Pick has more backends in p than the client has tried.
func (v *View) HasUntried(p *Pool, tried Tried) bool {
	c := &v.PoolViews[p.Index]
	return tried.leftOf(c.Backends, c.spare) > 0
}
