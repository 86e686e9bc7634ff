// Package grpc recognizes gRPC calls, and translates errors into their statuses (gRPC over HTTP/2, PROTOCOL-
// HTTP2.md).
package grpc
