// Package certs selects the certificates of listeners and pools, and has session tickets and the answers to ACME
// challenges.
package certs
