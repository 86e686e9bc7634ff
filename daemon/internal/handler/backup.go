package handler

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/acme"
	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

// backupPart saves and restores one section of a backup, such as the configuration. With ChangeOptions.DryRun, restore
// validates the section but changes nothing.
type backupPart struct {
	name    string
	save    func() any
	restore func(ctx context.Context, state json.RawMessage, a api.ChangeOptions) (api.ChangeResult, error)
}

// backupParts lists the parts of a backup in the order in which they must be restored. The shared configuration needs
// the certificates, files and registered backends, and the overrides need the configured backends.
//
// For a backup, `objects` is the shared configuration to save. For a restore, pass an empty Draft, which the parts fill
// in.
func (c adminHandler) backupParts(objects api.Draft) []backupPart {
	return []backupPart{
		{"certificates", func() any { return c.parts.Certificates.Store().List() },
			restorePart(func(ctx context.Context, all []acme.Record, a api.ChangeOptions) (api.ChangeResult, error) {
				return api.ChangeResult{}, c.parts.Certificates.Restore(ctx, all, a.DryRun)
			})},
		{"files", func() any { return objects.Files },
			restorePart(func(_ context.Context, all map[string]api.File, _ api.ChangeOptions) (api.ChangeResult, error) {
				objects.Files = all
				return api.ChangeResult{}, nil
			})},
		{"registered", func() any { return optionalPart(objects.Registered) },
			restorePart(func(_ context.Context, all []api.Registration, _ api.ChangeOptions) (api.ChangeResult, error) {
				objects.Registered = all
				return api.ChangeResult{}, nil
			})},
		{"config", func() any { return string(objects.Text) },
			restorePart(func(ctx context.Context, text string, a api.ChangeOptions) (api.ChangeResult, error) {
				objects.Text = []byte(text)
				return c.parts.Node.Config().RestoreObjects(ctx, objects, a)
			})},
		{"overrides", func() any { return c.parts.Node.BackupOverrides() },
			restorePart(func(ctx context.Context, o node.BackupOverrides, a api.ChangeOptions) (api.ChangeResult, error) {
				return api.ChangeResult{}, c.parts.Node.RestoreOverrides(ctx, o, a)
			})},
	}
}

// optionalPart leaves an empty part out of a backup, because a release that does not know the part would reject it.
func optionalPart[T any](all []T) any {
	if len(all) == 0 {
		return nil
	}
	return all
}

// restorePart builds a backupPart.restore function, which decodes the part's JSON into a State and calls do with it.
func restorePart[State any](do func(context.Context, State, api.ChangeOptions) (api.ChangeResult, error)) func(
	context.Context, json.RawMessage, api.ChangeOptions,
) (api.ChangeResult, error) {
	return func(ctx context.Context, text json.RawMessage, a api.ChangeOptions) (api.ChangeResult, error) {
		var s State
		if err := json.Unmarshal(text, &s); err != nil {
			return api.ChangeResult{}, &admin.Error{Status: http.StatusBadRequest, Code: admin.CodeRequest, Detail: err.Error()}
		}
		done, err := do(ctx, s, a)
		return done, apiError(err)
	}
}

func (c adminHandler) Backup(ctx context.Context) (admin.Backup, error) {
	// A starting node has not loaded its keys and other files yet.
	if err := c.parts.Node.AwaitServing(ctx); err != nil {
		return admin.Backup{}, apiError(err)
	}
	if err := c.parts.Node.Config().CheckBackup(); err != nil {
		return admin.Backup{}, apiError(err)
	}
	b := admin.Backup{
		Version: admin.BackupVersion, Time: time.Now().UTC(), Node: c.parts.Node.Snapshot().Config.Node.Name,
		Parts: map[string]json.RawMessage{},
	}
	for _, p := range c.backupParts(c.parts.Node.Config().BackupObjects()) {
		state := p.save()
		if state == nil {
			continue
		}
		text, err := json.Marshal(state)
		if err != nil {
			return b, fmt.Errorf("back up the %s: %w", p.name, err)
		}
		b.Parts[p.name] = text
	}
	return b, nil
}

// Restore checks all parts of a backup before it changes anything.
func (c adminHandler) Restore(ctx context.Context, b admin.Backup, a api.ChangeOptions) (done api.ChangeResult, err error) {
	parts := c.backupParts(api.Draft{})
	if err := checkBackup(b, parts); err != nil {
		return done, err
	}
	check := a
	check.DryRun = true
	for _, how := range []api.ChangeOptions{check, a} {
		for _, p := range parts {
			text, there := b.Parts[p.name]
			if !there {
				continue
			}
			result, err := p.restore(ctx, text, how)
			if err != nil {
				return done, err
			}
			if p.name == "config" {
				done = result
				// how.Match is the generation that the client expects to be running. Restoring the configuration
				// replaces that generation, so do not check it for the remaining parts.
				how.Match = ""
			}
		}
		if a.DryRun {
			break
		}
	}
	return done, nil
}

func checkBackup(b admin.Backup, parts []backupPart) error {
	var unknown []string
	for name := range b.Parts {
		if !slices.ContainsFunc(parts, func(p backupPart) bool { return p.name == name }) {
			unknown = append(unknown, name)
		}
	}
	slices.Sort(unknown)
	switch {
	case b.Version != admin.BackupVersion:
		return &admin.Error{Status: http.StatusBadRequest, Code: admin.CodeRequest,
			Hint:   "restore it with the version of lbd that made it, then upgrade",
			Detail: fmt.Sprintf("the backup has format %d, this lbd reads format %d", b.Version, admin.BackupVersion)}
	case unknown != nil:
		return &admin.Error{Status: http.StatusBadRequest, Code: admin.CodeRequest, Hint: "restore it with the version of lbd that made it",
			Detail: "the backup has state that this lbd does not know: " + strings.Join(unknown, ", ")}
	case b.Parts["config"] == nil:
		return &admin.Error{Status: http.StatusBadRequest, Code: admin.CodeRequest, Detail: "the backup has no shared configuration"}
	}
	return nil
}
