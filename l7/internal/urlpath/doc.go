// Package urlpath decodes and normalizes paths, and lists the ways in which backends read them (RFC 3986).
package urlpath
