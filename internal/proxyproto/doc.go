// Package proxyproto reads and writes the header of the PROXY protocol, versions 1 and 2, without I/O.
package proxyproto
