package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// Access to the admin socket is equivalent to root. A deploy script needs fewer rights, so deploy scripts get a
// separate socket.

// deployChanges are the only endpoints on the deploy socket that change anything.
var deployChanges = []string{"/v1/backends", "/v1/backends/override"}

// DeploySocket returns the path of the deploy socket beside an admin socket.
func DeploySocket(admin string) string { return strings.TrimSuffix(admin, ".sock") + "-deploy.sock" }

// ListenDeploy opens a socket with mode 0660 for a group. If the host lacks the group, ListenDeploy returns nil without
// an error.
func ListenDeploy(path, group string) (net.Listener, error) {
	g, err := user.LookupGroup(group)
	if err != nil {
		return nil, nil
	}
	id, _ := strconv.Atoi(g.Gid) // a number on Unix
	return listen(path, func(path string) error { return errors.Join(os.Chown(path, -1, id), os.Chmod(path, 0o660)) })
}

// ServeDeploy serves the deploy socket until ctx ends. The deploy socket offers the endpoints of the read-only socket,
// and also lets clients drain backends, set their weights, and change the registered ones.
func ServeDeploy(ctx context.Context, l net.Listener, readOnly Control, o Options) error {
	isOffered := func(e endpoint) bool { return e.access == everyUser || slices.Contains(deployChanges, e.path) }
	mux := newAPI(deployer{readOnly}, o, everyUser).mux(isOffered)
	for _, others := range []string{"/", "GET /v1/"} {
		mux.HandleFunc(others, func(w http.ResponseWriter, r *http.Request) { WriteError(w, notForDeploy(r.Method+" "+r.URL.Path)) })
	}
	return serve(ctx, l, &http.Server{Handler: mux}, o.Log)
}

func notForDeploy(what string) *Error {
	return &Error{Status: http.StatusForbidden, Code: CodeMissing, Detail: "the deploy socket does not permit " + what,
		Hint: "it permits reading, and draining, weighting and registering backends; for anything else, join the group " + Group}
}

// deployer is a Control for deploy scripts. A script may not edit the configuration's text. It may not disable a backend,
// because disabling aborts requests. Nor may it enable a backend that an operator has disabled.
type deployer struct{ Control }

func (d deployer) EditBackend(ctx context.Context, e api.BackendEdit, a api.ChangeOptions) (api.ChangeResult, error) {
	if e.Action == "remove" { // a removal ends the backend's overrides, and the script could then add it again
		if err := d.checkEnabled(ctx, "removing", e.ID); err != nil {
			return api.ChangeResult{}, err
		}
	}
	e.RegisteredOnly = true
	return d.Control.EditBackend(ctx, e, a)
}

func (d deployer) SetBackendOverride(ctx context.Context, o api.BackendOverride, a api.ChangeOptions) error {
	if o.Disable != nil {
		if *o.Disable {
			return notForDeploy("disabling a backend")
		}
		if err := d.checkEnabled(ctx, "enabling", o.ID); err != nil {
			return err
		}
		o.Disable = nil
	}
	return d.Control.SetBackendOverride(ctx, o, a)
}

// checkEnabled rejects an action on a backend that an operator has disabled.
func (d deployer) checkEnabled(ctx context.Context, action string, id terms.BackendID) error {
	all, err := d.Backends(ctx)
	if slices.ContainsFunc(all, func(b Backend) bool { return b.Disable && b.ID == id.String() }) {
		return notForDeploy(fmt.Sprintf("%s %s, which an operator has disabled", action, id))
	}
	return err
}
