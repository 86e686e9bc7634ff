// Package cache is the HTTP cache. It answers requests from stored responses, and lets many requests for a missing
// response share a single fetch from the backend.
//
// The proxy creates one Cache with New, and Cache.BuildStage builds an engine stage for each route that uses the cache
// filter. Begin at reader.go, which serves one request, then read fetch.go. Package httpcache decides whether a
// response may be stored, and package cachestore manages the memory.
package cache
