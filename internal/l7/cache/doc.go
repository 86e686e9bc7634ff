// Package cache spares backends the requests whose response is known already. It answers from stored responses, and
// lets many requests for a missing one share a single fetch.
//
// The proxy creates one Cache with New, and Cache.BuildStage gives each route with the filter cache a stage of the
// engine. Begin at reader.go, which serves one request, then read fetch.go. Package httpcache decides whether a
// response may be stored, and package cachestore has the memory.
package cache
