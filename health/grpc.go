package health

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/l7/h2"
)

// probeGRPC calls grpc.health.v1.Health/Check. The two messages have one field each, so
// this package needs no protobuf library.
func probeGRPC(conn net.Conn, t Target) (detail string, err error) {
	fields := []h2.Field{{Name: "content-type", Value: "application/grpc"}, {Name: "te", Value: "trailers"},
		{Name: "user-agent", Value: "lbd-check"}}
	res, err := roundTripHTTP2(conn, t, "POST", "/grpc.health.v1.Health/Check", fields, checkRequest(*t.Check.GRPC))
	if err != nil {
		return "", describeError("call", err, t.Check.Timeout)
	}
	if res.bodyErr != nil {
		return "", describeError("read response", res.bodyErr, t.Check.Timeout)
	}
	return serving(res)
}

// checkRequest returns a HealthCheckRequest in a gRPC frame. The service is field 1.
func checkRequest(service string) []byte {
	var message []byte
	if service != "" {
		message = append(binary.AppendUvarint([]byte{1<<3 | 2}, uint64(len(service))), service...)
	}
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
}

// serving returns an error unless res is a gRPC HealthCheckResponse with the status SERVING. On the wire, that means
// that field 1 has the value 1.
func serving(res *response) (detail string, err error) {
	switch {
	case res.status != 200:
		return "", fmt.Errorf("status %d, expected 200", res.status)
	case res.grpcStatus == "8": // RESOURCE_EXHAUSTED
		return "", refusedError{fmt.Errorf("grpc-status %q %s", res.grpcStatus, res.grpcText), api.Full}
	case res.grpcStatus != "0":
		return "", fmt.Errorf("grpc-status %q %s", res.grpcStatus, res.grpcText)
	case bytes.Equal(res.body, []byte{0, 0, 0, 0, 2, 1 << 3, 1}):
		return "serving", nil
	}
	return "", fmt.Errorf("not serving (response %x)", res.body[:min(len(res.body), 16)])
}
