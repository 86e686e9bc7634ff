// Package terms defines the small types that the parts of the daemon share, such as the identity and health of a backend,
// events, and the reasons of the fast path. Programs need none of them.
package terms
