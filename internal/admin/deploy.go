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
)

// Access to the admin socket is equivalent to root. A deploy script needs fewer rights, so deploy scripts get a
// separate socket.

// overridePath is the only endpoint on the deploy socket that changes anything.
const overridePath = "/v1/backends/override"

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
// and also lets clients drain backends and set their weights.
func ServeDeploy(ctx context.Context, l net.Listener, readOnly Control, o Options) error {
	mux := newAPI(deployer{readOnly}, o, everyUser).mux(func(e endpoint) bool { return e.access == everyUser || e.path == overridePath })
	for _, others := range []string{"/", "GET /v1/"} {
		mux.HandleFunc(others, func(w http.ResponseWriter, r *http.Request) { WriteError(w, notForDeploy(r.Method+" "+r.URL.Path)) })
	}
	return serve(ctx, l, &http.Server{Handler: mux}, o.Log)
}

func notForDeploy(what string) *Error {
	return &Error{Status: http.StatusForbidden, Code: CodeMissing, Detail: "the deploy socket does not permit " + what,
		Hint: "it permits reading, and draining and weighting backends; for anything else, join the group " + Group}
}

// deployer is a Control that rejects two kinds of override. A deploy script may not disable a backend, because
// disabling aborts requests. Nor may the script enable a backend that an operator has disabled.
type deployer struct{ Control }

func (d deployer) SetBackendOverride(ctx context.Context, o api.BackendOverride, a api.ChangeOptions) error {
	if o.Disable != nil {
		all, err := d.Backends(ctx)
		switch {
		case err != nil:
			return err
		case *o.Disable:
			return notForDeploy("disabling a backend")
		case slices.ContainsFunc(all, func(b Backend) bool { return b.ID == o.ID.String() && b.Disable }):
			return notForDeploy(fmt.Sprint("enabling ", o.ID, ", which an operator has disabled"))
		}
		o.Disable = nil
	}
	return d.Control.SetBackendOverride(ctx, o, a)
}
