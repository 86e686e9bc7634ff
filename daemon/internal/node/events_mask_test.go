package node

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/cirque-lb/lb/internal/clientaddr"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestTheEventAboutADroppedPacketMasksItsSource(t *testing.T) {
	for _, c := range []struct{ subject, detail, want string }{
		{"10.0.0.1:80", "dropped tcp 192.0.2.77:5000 > 10.0.0.1:80 SYN", "dropped tcp 192.0.2.0:5000 > 10.0.0.1:80 SYN"},
		{"[fd00::1]:53", "dropped udp [2001:db8:1:2::7]:5000 > [fd00::1]:53", "dropped udp [2001:db8:1::]:5000 > [fd00::1]:53"},
		{"-", "dropped icmp from 192.0.2.77", "dropped icmp from 192.0.2.0"},
	} {
		e := terms.Event{Subject: c.subject, Detail: c.detail}
		if got := withMaskedSource(e, &clientaddr.Mask{Bits4: 24, Bits6: 48}); got != c.want || withMaskedSource(e, nil) != c.detail {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

func TestSavedEventsAboutPacketsReturnMaskedAfterAReboot(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "lbd.yaml")
	text := "node: { name: edge-1, data_dir: " + dir + "/data }\nlog: { mask_clients: { ipv4: 24 } }\n" +
		"listeners: { web: { bind: ':8080' } }\nroutes: [{ pool: app }]\npools: { app: { backends: ['127.0.0.1:9001'] } }\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	state, err := Load(Origin{File: file})
	if err != nil {
		t.Fatal(err)
	}
	defer unlockAndClose(state)
	saved := terms.Event{Kind: "packet.dropped", Subject: "10.0.0.1:80", Detail: "dropped tcp 192.0.2.77:5000 > 10.0.0.1:80 SYN"}
	if err := state.dir.Save(eventsCopy, []terms.Event{saved}); err != nil {
		t.Fatal(err)
	}

	calls := &diary{}
	n, err := New(Options{
		State: state, Supervisor: newFakeSupervisor(calls), Monitor: &fakeMonitor{diary: calls},
		Events: filepath.Join(dir, "events"), Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer n.events.close()
	const want = "dropped tcp 192.0.2.0:5000 > 10.0.0.1:80 SYN"
	if events, _ := n.Events(0); len(events) != 1 || events[0].Detail != want {
		t.Errorf("got the events %+v, want one with %q", events, want)
	}
}
