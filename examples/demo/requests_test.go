package main

import (
	"strings"
	"testing"
	"time"
)

func TestTheDemoWritesAShortLineForEachRequest(t *testing.T) {
	time.Local = time.UTC
	var out strings.Builder
	w := &lineWriter{out: &out, format: shortLine}
	for _, piece := range []string{
		`{"time":"2026-03-01T12:00:00.007Z","client":"192.0.2.1:5000","method":"GET","path":"/a?b=c","status":200,"backend":"127.0.0.1:9001","dur`,
		`ation":0.001234}` + "\n" +
			`{"time":"2026-03-01T12:00:01Z","method":"GET","path":"/","status":503,"reason":"no_healthy_backend","duration":0}` + "\n",
		`{"time":"2026-03-01T12:00:02Z","status":400,"reason":"bad_request","duration":0}` + "\nnot a record\n",
	} {
		if n, err := w.Write([]byte(piece)); n != len(piece) || err != nil {
			t.Fatalf("wrote %d of %d bytes: %v", n, len(piece), err)
		}
	}
	const want = `12:00:00 GET /a?b=c 200 127.0.0.1:9001 1.2ms
12:00:01 GET / 503 no_healthy_backend 0.0ms
12:00:02 - - 400 bad_request 0.0ms
not a record
`
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", out.String(), want)
	}
}
