// Package grpc recognizes gRPC calls, and translates errors into their statuses (gRPC's PROTOCOL-HTTP2.md).
package grpc
