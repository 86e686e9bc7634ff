// Package cache answers requests from the store, and fetches what it lacks. It is a stage of the engine. Begin at
// reader.go. Package httpcache decides whether a response may be stored, and package cachestore has the memory.
package cache
