// Package admintypes exists because only the commands may import cmd/internal/admin, while the suites in test and bench
// read the same responses. With a copy of a type, a renamed field would silently be zero there. With these aliases it fails
// to compile.
//
// Suites use it through rig.Node. It is not a stable API.
package admintypes

import "github.com/cirque-lb/lb/cmd/internal/admin"

// The types of package admin that suites name.
type (
	Client      = admin.Client
	Status      = admin.Status
	Node        = admin.Node
	Pool        = admin.Pool
	Explanation = admin.Explanation
	QUICWorker  = admin.QUICWorker
)

// Dial returns the client that lbctl uses, for the path of an admin socket.
func Dial(socket string) *Client { return admin.Dial(socket) }
