package folder_test

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func snapshots() []string {
	all, _ := filepath.Glob("/proc/self/fd/*")
	return slices.DeleteFunc(all, func(name string) bool {
		target, _ := os.Readlink(name)
		return target != "/memfd:lbd-snapshot (deleted)"
	})
}

func TestABusyLargeFileIsSentFromASnapshotUntilItChanges(t *testing.T) {
	s := start(t, "mkdir www; seq 400000 >www/a; touch -d @1700000000 www/a", "routes: [{ filters: [compress], files: DIR/www }]")
	want, _ := os.ReadFile(s.dir + "/www/a")
	for i := 0; ; i++ {
		for _, name := range snapshots() { // a mark shows where the bytes come from
			if f, err := os.OpenFile(name, os.O_WRONLY, 0); err == nil {
				_, _ = f.WriteString("S")
				f.Close()
			}
		}
		res := s.send("GET /a", "")
		got, err := io.ReadAll(res.Body)
		res.Body.Close()
		if err != nil || !bytes.Equal(got[1:], want[1:]) || i == 1000 {
			t.Fatalf("download %d: %d bytes, error %v", i, len(got), err)
		}
		if got[0] == 'S' {
			break
		}
	}
	s.expect("GET /a", "Range: bytes=7-99999,200001-899999", 206, "\r\n\r\n"+string(want[200001:900000])+"\r\n--")

	res := s.send("GET /a", "Range: bytes=1-")
	defer res.Body.Close()
	s.sh("dd if=/dev/zero of=www/a bs=1M count=2 conv=notrunc")
	s.expect("GET /a", "Range: bytes=0-99999", 206, "<\x00\x00")
	if got, err := io.ReadAll(res.Body); err == nil && !bytes.Equal(got, want[1:]) {
		t.Error("a mixture of two versions looks complete")
	}
}
