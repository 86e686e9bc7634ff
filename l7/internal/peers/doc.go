// Package peers is the channel between the workers of different nodes: the owner of a key, mutual TLS, and messages.
// The cache and the limits register their methods with it.
package peers
