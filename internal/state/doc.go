// Package state holds the facts that decide where traffic goes and that can change without a reload. For example, a
// backend fails its check, an operator drains it, or a canary gets a larger share.
//
// The node collects these facts in a [State] and sends the State to its workers. From the facts, [Select] determines
// which backends of a pool may get traffic:
//
//	for _, b := range pool.Backends {
//		facts = append(facts, s.Backend(b.ID(pool.Name), b.Weight, b.Backup))
//	}
//	selected := state.Select(state.Policy{Panic: 0.5}, facts).Selected
//
// [Generation] and [Revision] name the versions of the configuration. The package has only plain data and pure functions.
package state
