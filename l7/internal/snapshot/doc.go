// Package snapshot builds the engine.Snapshot of a configuration: listeners, routes, and filters with their stages.
package snapshot
