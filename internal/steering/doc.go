// Package steering has the types by which nodes agree about the owner of a packet: members and their epochs, the
// services that the fast path steers, and the claims of VIPs.
package steering
