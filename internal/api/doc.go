// Package api lets the parts of lbd describe their state to operators without importing the admin server. It has
// the plain types of status, changes, canaries and the cache: a part fills one, the server encodes it, and `lbctl
// -o json` prints it. Scripts read that output, so a released field keeps its name and meaning.
package api
