package supervisor

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestATicketIsValidForOneToTwoHours(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		secrets := [][]byte{bytes.Repeat([]byte{1}, 32)}
		for _, ahead := range []time.Duration{0, time.Second, 30 * time.Minute, time.Hour - time.Nanosecond} {
			issued := time.Now().Add(ahead)
			key := ticketKeys(secrets, issued)[0]
			good := func(after time.Duration) bool {
				return slices.ContainsFunc(ticketKeys(secrets, issued.Add(after)), func(k ticketKey) bool { return bytes.Equal(k, key) })
			}
			for _, after := range []time.Duration{-time.Hour, -time.Minute, 0, time.Minute, time.Hour} {
				if !good(after) {
					t.Errorf("issued %v into an hour: not good %v later", ahead, after)
				}
			}
			for _, after := range []time.Duration{2 * time.Hour, 24 * time.Hour, -2 * time.Hour} {
				if good(after) {
					t.Errorf("issued %v into an hour: still good %v later", ahead, after)
				}
			}
		}
	})
}

func TestBothKeysOfARotationDecryptTickets(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	older, newer := []byte("older"), []byte("newer")
	for _, there := range [][][]byte{{older, newer}, {newer, older}} {
		for _, here := range [][][]byte{{older, newer}, {newer, older}} {
			key := ticketKeys(there, now)[0]
			if !slices.ContainsFunc(ticketKeys(here, now), func(k ticketKey) bool { return bytes.Equal(k, key) }) {
				t.Errorf("a node with %s does not open the tickets of one with %s", here, there)
			}
		}
	}
	keys := ticketKeys([][]byte{older, newer}, now)
	for i := range keys {
		for j := range i {
			if bytes.Equal(keys[i], keys[j]) {
				t.Errorf("keys %d and %d are the same", i, j)
			}
		}
	}
}

// held returns the first ticket keys of all workers that reply at an address.
func held(t *testing.T, addr string) map[string]bool {
	t.Helper()
	all := map[string]bool{}
	for range 32 {
		all[request(t, addr).Tickets] = true
	}
	return all
}

func TestWorkersShareTicketKeysAfterRestartsAndUpgrades(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	dir := shortDir(t)
	port := porttest.Free(t)
	addr := fmt.Sprintf("127.0.0.1:%d", port)
	sv := openSupervisor(t, dir)
	apply(t, sv, update(1, documentOn(port)))
	hour := time.Now().Unix() / ticketHour
	before := held(t, addr)
	same := func(what string) {
		t.Helper()
		after := held(t, addr)
		if time.Now().Unix()/ticketHour != hour {
			t.Skip("the hour has changed")
		}
		if len(before) != 1 || before[""] || fmt.Sprint(after) != fmt.Sprint(before) {
			t.Errorf("%s: keys %v, before %v", what, after, before)
		}
	}
	same("at the start")
	victim := sv.Workers()[0]
	p, _ := os.FindProcess(victim.PID)
	p.Kill()
	until(t, "a replacement runs", func() bool {
		c := sv.Workers()[0]
		return c.PID != victim.PID && isReady(c)
	})
	same("after a crash")
	if err := sv.Upgrade(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	same("after an upgrade")
	sv.Close()
	again := openSupervisor(t, dir)
	apply(t, again, update(1, documentOn(port)))
	if err := again.Upgrade(t.Context(), ""); err != nil { // new workers, which have the same keys only if the secret is the same
		t.Fatal(err)
	}
	same("with another supervisor")
	if info, err := os.Stat(filepath.Join(dir, ticketFile)); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the secret's file: %v, %v", info.Mode(), err)
	}
}

func TestTheKeysOfAnHourAreSentOnce(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv, _ := started(t)
	for _, w := range sv.connected() {
		sv.mu.Lock()
		hour := w.ticketKeysHour
		sv.mu.Unlock()
		if now := time.Now().Unix() / ticketHour; hour != now && hour != now-1 {
			t.Errorf("worker %s has the keys of hour %d, want %d", w.name(), hour, now)
		}
		sv.mu.Lock()
		w.ticketKeysHour-- // the hour changes
		sv.mu.Unlock()
		if err := sv.sendTickets(t.Context(), w, w.conn); err != nil || w.ticketKeysHour != hour {
			t.Errorf("hour %d, %v", w.ticketKeysHour, err)
		}
	}
}
