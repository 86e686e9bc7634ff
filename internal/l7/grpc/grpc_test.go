package grpc

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

func TestGRPCTimeoutsAreParsed(t *testing.T) {
	for v, want := range map[string]time.Duration{
		"1S": time.Second, "100m": 100 * time.Millisecond, "5u": 5 * time.Microsecond, "7n": 7, "2M": 2 * time.Minute,
		"3H": 3 * time.Hour, "99999999H": 365 * 24 * time.Hour,
		"": -1, "S": -1, "1": -1, "1s": -1, "-1S": -1, "+1S": -1, "123456789S": -1, "1.5S": -1,
	} {
		got, ok := parseGRPCTimeout(v)
		if !ok {
			got = -1
		}
		if got != want {
			t.Errorf("%q: got %v, want %v", v, got, want)
		}
	}
}

func TestOnlyGRPCClientsGetGRPCErrors(t *testing.T) {
	for v, want := range map[string]bool{
		"application/grpc": true, "application/grpc+proto": true, "application/grpc;charset=x": true,
		"application/grpc-web": false, "application/json": false, "": false,
	} {
		req := &l7.Request{}
		if v != "" {
			req.Header.Add("Content-Type", v)
		}
		if IsNative(req) != want {
			t.Errorf("%q: got %v", v, !want)
		}
	}
}

func TestGRPCStatusOfErrors(t *testing.T) {
	for _, x := range []struct {
		e    l7.Error
		want int
	}{
		{l7.Error{Status: 400}, 13}, {l7.Error{Status: 401}, 16}, {l7.Error{Status: 403}, 7}, {l7.Error{Status: 404}, 12},
		{l7.Error{Status: 429}, 14}, {l7.Error{Status: 502}, 14}, {l7.Error{Status: 503}, 14}, {l7.Error{Status: 504}, 14},
		{l7.Error{Status: 431}, 2}, {l7.Error{Status: 500}, 2},
		{l7.Error{Status: 504, Reason: lb.UpstreamTimeout}, 4}, {l7.Error{Status: 504, Reason: lb.ConnectTimeout}, 14},
	} {
		if got := Status(&x.e); got != x.want {
			t.Errorf("%d %s: got %d, want %d", x.e.Status, x.e.Reason, got, x.want)
		}
	}
}
