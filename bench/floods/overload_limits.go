package main

import (
	"fmt"
	"strings"
)

const plain = "GET /slow HTTP/1.1\r\nHost: overload\r\nConnection: close\r\n\r\n"

// large is a request whose head a proxy keeps in memory until the response.
var large = "GET /long HTTP/1.1\r\nHost: overload\r\nConnection: close\r\nX-Large: " + strings.Repeat("x", 60<<10) + "\r\n\r\n"

// many returns one of 200 client addresses, so that none exceeds the limit per client.
func many(i int) string { return fmt.Sprintf("127.0.2.%d", i%200+1) }

func one(int) string { return "127.0.3.1" }

var overloads = []overload{
	{name: "connections of the process", request: plain, from: many, rate: full, limits: fmt.Sprint("connections: ", limit+earlier)},
	{name: "connections of a listener", request: plain, from: many, rate: full, listener: fmt.Sprint("connections: ", limit+earlier)},
	{name: "connections of a client", request: plain, from: one, rate: full, limits: fmt.Sprint("per_client: ", limit+earlier)},
	{name: "memory", request: large, from: many, rate: 90, limits: "memory: 40MiB"},
	{name: "open files", request: plain, from: many, rate: full, files: 160},
}
