// Package state holds the facts that decide where traffic goes and that can change without a reload. For example, a
// backend fails its check, an operator drains it, or a canary gets a larger share.
//
// The node collects them in a [State] and sends that to its workers. [Select] turns them into the backends of a pool
// that may get traffic:
//
//	for _, b := range pool.Backends {
//		facts = append(facts, s.Backend(b.ID(pool.Name), b.Weight, b.Backup))
//	}
//	selected := state.Select(state.Policy{Panic: 0.5}, facts).Selected
//
// [Generation] and [Revision] name the versions of the configuration. The package has only plain data and pure functions.
package state
