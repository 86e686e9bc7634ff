package admin

import (
	"log/slog"
	"net/http"
	"testing"
)

func TestInvalidSelectorsOfConnectionsAreRejected(t *testing.T) {
	h := Handler(newFake(), Options{Log: slog.New(slog.DiscardHandler)})
	for _, c := range [][2]string{
		{"POST " + closePath, `{}`},
		{"POST " + closePath, `{"client":"","age":0}`},
		{"POST " + closePath, `{"age":-1}`},
		{"POST " + closePath, `{"client":"203.0.113.0/33"}`},
		{"GET " + connectionsPath + "?client=shop.example"},
		{"GET " + connectionsPath + "?limit=1001"},
		{"GET " + connectionsPath + "?limit=18446744073709551615"},
	} {
		if w := ask(h, c[0], c[1]); w.Code != http.StatusBadRequest {
			t.Errorf("%s: %d %s", c, w.Code, w.Body)
		}
	}
}
