// Package grpc lets the proxy fail a gRPC call in a way that its client understands. Such a client expects the field
// grpc-status, not an HTTP error page (gRPC's PROTOCOL-HTTP2.md):
//
//	if grpc.ExpectsStatus(req) {
//		res = grpc.Response(req, grpc.Status(e), message, nil)
//	}
//
// Deadline reads the timeout of a call, and IsServerFault decides whether a status counts against a backend.
package grpc
