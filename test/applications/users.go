package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// groups are the users of programs/users.js, with the number of their concurrent actions.
var groups = []group{{"sign-on", 2}, {"shop", 2}, {"chat", 1}, {"curl", 2}, {"gRPC", 3}, {"psql", 1}, {"open psql", 1}}

type group struct {
	name    string
	clients int
}

// action is a line of programs/users.js.
type action struct {
	User         string
	Began, Ended int64  // Unix time in milliseconds
	Oldest       int64  // start of the oldest action of any user that was in progress at the end
	Kind         string // "": success; error, lost session, wrong identity, wrong result, reconnect
	Detail       string
}

func (a action) took() time.Duration { return time.Duration(a.Ended-a.Began) * time.Millisecond }

// users receives the actions of all users.
type users struct {
	process *rig.Daemon

	mu      sync.Mutex // guards actions
	actions []action   // since the last call of take
}

// startUsers returns when all users work.
func (s *site) startUsers(ctx context.Context) error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer w.Close()
	u := &s.users
	go func() {
		defer r.Close()
		for lines := json.NewDecoder(r); ; {
			var a action
			if lines.Decode(&a) != nil {
				return
			}
			u.mu.Lock()
			u.actions = append(u.actions, a)
			u.mu.Unlock()
		}
	}()
	// With CAP_SYS_NICE, Chromium would take the CPUs from the nodes.
	c := s.inWork(s.client.Command("setpriv", "--bounding-set", "-sys_nice", "--inh-caps", "-sys_nice", "node", "users.js", s.Dir, s.psql))
	c.ExtraFiles = []*os.File{w}
	u.process, err = rig.StartDaemon(c, filepath.Join(s.Dir, "users.log"))
	if err != nil {
		return err
	}
	err = u.await(ctx)
	for _, a := range u.take() {
		if a.Kind != "" {
			return fmt.Errorf("before the first event: %s: %s: %s", a.User, a.Kind, a.Detail)
		}
	}
	return err
}

// await returns when the actions in progress have ended, and each group has completed a new one.
func (u *users) await(ctx context.Context) (exited error) {
	now := time.Now().UnixMilli()
	err := rig.Until(ctx, patience, func() error {
		if u.process.HasEnded() {
			exited = errors.New("users.js has exited")
			return nil
		}
		u.mu.Lock()
		defer u.mu.Unlock()
		for _, g := range groups {
			if !slices.ContainsFunc(u.actions, func(a action) bool {
				return a.User == g.name && a.Kind == "" && a.Oldest > now+longestPause.Milliseconds()
			}) {
				return fmt.Errorf("%s completes no action", g.name)
			}
		}
		return nil
	})
	return errors.Join(exited, err)
}

// longestPause is the time after which every user has begun the next action.
const longestPause = 2 * time.Second

func (u *users) take() []action {
	u.mu.Lock()
	defer u.mu.Unlock()
	all := u.actions
	u.actions = nil
	return all
}
