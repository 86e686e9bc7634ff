package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// prove takes a site of a release through all steps, and ends at the first that fails.
func prove(ctx context.Context, r release, nodes int) error {
	return visit(ctx, r, nodes, func(s *site) error {
		for _, step := range []part{
			{"the release stores its state", s.fill},
			{"the release restarts", s.restartAndCopy},
			{"an upgrade under load", s.upgrade},
			{"a cold start on the release's data", s.startOnCopy},
			{"the release's backup on empty nodes", s.restore},
		} {
			began := time.Now()
			if err := step.run(ctx); err != nil {
				return fmt.Errorf("%s: %w", step.name, err)
			}
			fmt.Printf("  %-38s %4.1f s\n", step.name, time.Since(began).Seconds())
		}
		return nil
	})
}

// fill starts the release, and gives it something of each kind to keep.
func (s *site) fill(ctx context.Context) error {
	if err := s.configureAndStart(ctx); err != nil {
		return err
	}
	if err := rig.Until(ctx, patience, func() error { _, err := s.certificate(); return err }); err != nil {
		return err
	}
	if err := rig.Until(ctx, patience, s.ready); err != nil {
		return err
	}
	if err := os.WriteFile(s.path("passphrase"), []byte("a passphrase that is long enough\n"), 0o600); err != nil {
		return err
	}
	if err := s.raiseWeight(); err != nil {
		return err
	}
	for _, args := range [][]string{
		{"backend", "set", "app/" + origins[1], "--override-weight", "3"},
		{"backend", "drain", "app/" + origins[3]},
		{"listener", "drain", "spare", "--wait"},
		{"ban", "add", "203.0.113.0/24", "--for", "1h", "--reason", "kept"},
		{"cluster", "backup", s.path("backup"), "--passphrase-file", s.path("passphrase")},
	} {
		if err := s.first().Ctl(args...); err != nil {
			return err
		}
	}
	return s.remember(ctx)
}

// raiseWeight adds a generation to the history.
func (s *site) raiseWeight() error {
	if s.isCluster() {
		return s.first().Ctl("backend", "set", "app/"+origins[0], "--weight", "2")
	}
	listed := strconv.Quote(origins[0])
	edited := strings.Replace(s.objects(""), listed, "{ address: "+listed+", weight: 2 }", 1)
	return errors.Join(s.configure(edited), s.first().Ctl("config", "reload"))
}

// restartAndCopy keeps a copy of the data directories that no other build has touched. It also shows that the release
// itself keeps the state, so that a later failure is one of the new build.
func (s *site) restartAndCopy(ctx context.Context) error {
	if err := s.powerOff(); err != nil {
		return err
	}
	for _, name := range s.Names {
		if _, err := command(ctx, s.Node(name).Dir, "cp", "-a", "data", "released-data"); err != nil {
			return err
		}
	}
	return errors.Join(s.start(ctx), s.check(ctx))
}

// upgrade replaces one node after the other. While both builds run, a node of each edits the shared configuration.
func (s *site) upgrade(ctx context.Context) error {
	clients := s.startLoad()
	defer clients.Stop()
	if err := errors.Join(clients.Await(ctx, patience, 2), s.install(*lbd)); err != nil {
		return err
	}
	for i, name := range s.Names {
		if err := s.Node(name).Ctl("upgrade", "--wait"); err != nil {
			return err
		}
		if now, err := s.Node(name).Status(); err != nil || now.Version == s.release.version() {
			return errors.Join(fmt.Errorf("%s does not run the new build", name), err)
		}
		if i+1 < len(s.Names) {
			if err := s.editWith(ctx, s.Names[i+1], name); err != nil {
				return err
			}
		}
		if err := errors.Join(clients.Await(ctx, patience, 5), s.check(ctx)); err != nil {
			return fmt.Errorf("after %s: %w", name, err)
		}
	}
	clients.Stop()
	return s.judge(clients.Take())
}

func (s *site) judge(report flows.Report) error {
	isListed := func(l flows.Loss) bool { return s.release == otherNATTable && l.Client.To.Port() == natPort }
	if lost := slices.DeleteFunc(slices.Clone(report.Lost), isListed); len(lost) > 0 {
		return fmt.Errorf("%d of %d flows were lost, from %s to %s", len(lost), report.Attempts, lost[0], lost[len(lost)-1])
	}
	fmt.Printf("  %d of %d flows lost, with %d replies\n", len(report.Lost), report.Attempts, report.Replies)
	return nil
}

// editWith lets one node change a weight, and another one restore it. All nodes must apply both edits.
func (s *site) editWith(ctx context.Context, one, another string) error {
	for i, name := range []string{one, another} {
		weight := 3 - i
		if err := s.Node(name).Ctl("backend", "set", "app/"+origins[0], "--weight", strconv.Itoa(weight)); err != nil {
			return err
		}
		if err := s.await(ctx, facts{weightFact + origins[0]: fmt.Sprint(weight, " of ", weight)}); err != nil {
			return fmt.Errorf("after an edit on %s: %w", name, err)
		}
	}
	return nil
}

func (s *site) startOnCopy(ctx context.Context) error {
	if err := s.wipe(); err != nil {
		return err
	}
	for _, name := range s.Names {
		dir := s.Node(name).Dir
		if err := os.Rename(filepath.Join(dir, "released-data"), filepath.Join(dir, "data")); err != nil {
			return err
		}
	}
	return errors.Join(s.start(ctx), s.check(ctx))
}

func (s *site) restore(ctx context.Context) error {
	if err := errors.Join(s.wipe(), s.configure(""), s.start(ctx)); err != nil {
		return err
	}
	// The nodes need a moment to create their store.
	err := rig.Until(ctx, patience, func() error {
		return s.first().Ctl("cluster", "restore", s.path("backup"), "--passphrase-file", s.path("passphrase"))
	})
	if err != nil {
		return err
	}
	return s.await(ctx, s.stored.inBackup())
}
