package supervisor

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// 10 000 certificates with their keys exceed the limit of one message.
func TestManyFilesReachEveryWorkerAndTheNextSupervisor(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	dir, port := shortDir(t), porttest.Free(t)
	sv := openSupervisor(t, dir)
	u := update(1, documentOn(port))
	u.Files = map[string][]byte{}
	files := testenv.Amount(20_000, 2000)
	for i := range files {
		u.Files[fmt.Sprint("file ", i)] = bytes.Repeat([]byte{byte(i)}, 3000)
	}
	size := int64(files) * 3000
	apply(t, sv, u)
	everybody := func(when string) {
		t.Helper()
		seen := map[int]bool{}
		for range 32 {
			a := request(t, fmt.Sprintf("127.0.0.1:%d", port))
			seen[a.PID] = true
			if a.Files != size {
				t.Fatalf("%s: worker %s has %d bytes of files, want %d", when, a.Worker, a.Files, size)
			}
		}
		if len(seen) != 2 {
			t.Errorf("%s: only %v answered", when, slices.Collect(maps.Keys(seen)))
		}
	}
	everybody("at first")
	sv.Close()
	again := openSupervisor(t, dir)
	if got := again.Adopted(); got == nil || !maps.EqualFunc(got.Files, u.Files, bytes.Equal) {
		t.Fatal("the next supervisor does not find the files")
	}
	if err := again.Upgrade(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	everybody("after an upgrade")
}

// A worker whose connections use all its descriptors rejects further ones, reports that,
// and continues to serve. A reload or a log rotation must not end it.
func TestAWorkerWithoutFreeDescriptorsRejectsThemAndContinues(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	workers := pids(sv.Workers())
	c := dial(t, addr)
	c.send("full")
	full := c.receive().PID
	for what, err := range map[string]error{
		"logs":            sv.ReopenLogs(),
		"a configuration": sv.Apply(t.Context(), update(2, documentOn(int(sv.Sockets()[0].Bind.Port()), porttest.Free(t)))),
	} {
		if err == nil || !strings.Contains(err.Error(), "too many open files") {
			t.Errorf("%s: error %v, want too many open files", what, err)
		}
	}
	c.send("room")
	c.receive()
	if err := sv.ReopenLogs(); err != nil {
		t.Error(err)
	}
	apply(t, sv, update(3, documentOn(int(sv.Sockets()[0].Bind.Port()))))
	until(t, "it serves", func() bool { return request(t, addr).PID == full })
	if got := pids(sv.Workers()); !slices.Equal(got, workers) {
		t.Errorf("workers %v, want %v", got, workers)
	}
}

func TestARequestForACertificateWakesItsReader(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv, _ := started(t)
	until(t, "the token arrives", func() bool { return len(sv.CertificateRequested()) > 0 })
	if len(sv.CertificateRequests()) == 0 {
		t.Error("there is no request")
	}
}
