package main

import (
	"net"
)

// serveOrigin sends the same short response for each read.
func serveOrigin(c net.Conn) {
	defer c.Close()
	in, out := make([]byte, 4<<10), []byte("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
	for {
		if _, err := c.Read(in); err != nil {
			return
		}
		if _, err := c.Write(out); err != nil {
			return
		}
	}
}
