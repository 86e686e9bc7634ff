// Package proxyproto preserves a client's address across a TCP proxy. Without it, the server would see only the proxy's
// address. In HAProxy's PROXY protocol, versions 1 and 2, a header with the addresses precedes the data. The package
// does no I/O:
//
//	rest, whole, err := header.Read(input) // call it with each piece until whole is set
//	out = proxyproto.Append(out, client, local, nil)
package proxyproto
