package admin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

// BackupVersion is the format version of a Backup. Increment the version for any change that an earlier lbd cannot
// read.
const BackupVersion = 1

// Backup is the state of a cluster, without the settings of individual nodes. A Backup contains secrets.
type Backup struct {
	Version int                        `json:"version"`
	Time    time.Time                  `json:"time"`
	Node    string                     `json:"node"`  // the node that made the backup
	Parts   map[string]json.RawMessage `json:"parts"` // config, files, overrides and replicated records
}

// restore replaces the state of the cluster.
func (a *endpointServer) restore(c *call) error {
	c.subject = "cluster"
	text, err := readText(c.r)
	if err != nil {
		return err
	}
	sum := sha256.Sum256(text)
	c.body = map[string]any{"bytes": len(text), "sha256": hex.EncodeToString(sum[:])}
	var b Backup
	if err := json.Unmarshal(text, &b); err != nil {
		return badRequest("read the backup: %v", err)
	}
	how, err := c.options()
	if err != nil {
		return err
	}
	done, err := a.control.Restore(c.r.Context(), b, how)
	return c.answer(done, err)
}

// Backup returns the state of the cluster.
func (c *Client) Backup(ctx context.Context) (b Backup, err error) {
	return b, c.get(ctx, "/v1/cluster/backup", &b)
}

// Restore replaces the state of the cluster by a backup.
func (c *Client) Restore(ctx context.Context, b Backup, how api.ChangeOptions) (api.ChangeResult, error) {
	return c.change(ctx, "/v1/cluster/restore", how, b)
}
