package rig

import (
	"io"
	"net"
	"net/http"
)

// An Origin is a backend in this process, at a free port of 127.0.0.1.
type Origin struct {
	Addr string
	io.Closer
}

// HTTPOrigin runs a server. Close also closes its connections.
func HTTPOrigin(server *http.Server) (*Origin, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	go server.Serve(ln) // ends with Close
	return &Origin{ln.Addr().String(), server}, nil
}

// GRPCOrigin is an HTTPOrigin that accepts only HTTP/2 in clear text.
func GRPCOrigin(h http.Handler) (*Origin, error) {
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	return HTTPOrigin(&http.Server{Protocols: protocols, Handler: h})
}

// TCPOrigin calls serve for each connection, in a goroutine of its own. Close leaves the connections open.
func TCPOrigin(serve func(net.Conn)) (*Origin, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	go Accept(ln, func(c net.Conn) { go serve(c) })
	return &Origin{ln.Addr().String(), ln}, nil
}

// Accept calls accepted for one connection after the other, until the listener is closed.
func Accept(ln net.Listener, accepted func(net.Conn)) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		accepted(c)
	}
}
