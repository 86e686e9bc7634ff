// Package state has the state that the node passes to its workers and to other nodes: health, operator overrides,
// and the generations of the configuration.
package state
