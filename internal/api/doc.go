// Package api lets the components of lbd describe their state to operators without importing the admin server. It
// defines plain types for status, changes, canaries and the cache. A component fills in a value, the server encodes it,
// and `lbctl -o json` prints it. Scripts read that output, so a released field keeps its name and meaning.
package api
