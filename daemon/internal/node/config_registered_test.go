package node

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/internal/api"
)

// storedList returns a list that a cluster's store has ordered.
func storedList() registered.List {
	var none registered.List
	return none.Next(none.With(api.Registration{ID: backendID("app/127.0.0.1:9002"), Weight: 1}), 1)
}

func TestANodeThatCannotReadTheStoreStaysOutWhileAPeerHasNewerRegisteredBackends(t *testing.T) {
	t.Parallel()
	stored := storedList()
	for name, peer := range map[string]*ConfigStatus{
		"the peer reads the store": {Owner: datadir.OwnedShared, NewestRegistered: stored.Version},
		"the peer does not":        {Owner: datadir.OwnedShared, Registered: stored.Version},
	} {
		t.Run(name, func(t *testing.T) {
			var passed atomic.Int64
			n := startBeside(t, &passed, peer)
			if s := after(t, n, &passed, time.Hour); s.Ready || !strings.Contains(fmt.Sprint(s.Problems), "newer registered backends") {
				t.Errorf("ready %v, problems %v", s.Ready, s.Problems)
			}
			if err := n.config.applyRegistered(t.Context(), stored); err != nil {
				t.Fatal(err)
			}
			if s := after(t, n, &passed, 0); !s.Ready {
				t.Errorf("the node has the list, but takes no traffic: %v", s.Problems)
			}
		})
	}
}

func TestTheStoresListAppliesDespiteADiskErrorAndIsSavedLater(t *testing.T) {
	t.Parallel()
	var passed atomic.Int64
	n, stored := startWithoutQuorum(t, &passed), storedList()
	isReported := func() bool {
		return strings.Contains(fmt.Sprint(after(t, n, &passed, 0).Problems), "cannot store the registered backends")
	}
	obstacle := filepath.Join(n.dataDir.Path, registeredFile)
	if err := os.Mkdir(obstacle, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := n.config.applyRegistered(t.Context(), stored); err != nil || n.config.current().registered.Version != stored.Version {
		t.Fatalf("the list is not in use: %v", err)
	}
	n.config.retrySave(t.Context())
	if !isReported() {
		t.Error("the status does not report the disk")
	}
	if err := os.Remove(obstacle); err != nil {
		t.Fatal(err)
	}
	n.config.retrySave(t.Context())
	var saved registered.List
	if warning := n.dataDir.Load(registeredFile, &saved); warning != "" || saved.Version != stored.Version {
		t.Errorf("the disk has %+v, want %+v: %s", saved, stored, warning)
	}
	if isReported() {
		t.Error("the status still reports the disk")
	}
}
