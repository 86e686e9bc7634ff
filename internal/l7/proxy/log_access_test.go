package proxy

import (
	"log/slog"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

var noLog = slog.New(slog.DiscardHandler)

func typicalOutcome() *telemetry.Record {
	return &telemetry.Record{
		Start:    time.Date(2026, 3, 1, 12, 0, 0, 7_000_000, time.UTC),
		Client:   netip.MustParseAddrPort("192.0.2.1:5000"),
		Listener: "web", Method: "GET", Host: "shop.example", Target: "/a?b=c", Version: l7.HTTP11,
		Status: 200, Route: "route:12", Pool: "shop", Backend: "10.0.0.1:80", Attempts: 1,
		BytesIn: 3, BytesOut: 1024, Total: 1234567 * time.Nanosecond, FirstByte: time.Millisecond, RequestID: "r-1",
	}
}
