package supervisor

import (
	"context"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/atomicfile"
	"github.com/cirque-lb/lb/internal/pace"
)

// All workers encrypt TLS session tickets with the same keys, which change every hour. A
// client can resume its session on another worker, after an upgrade, and, with a cluster's
// secret, on another node.

// ticketKey is a key in a control message.
type ticketKey = []byte

const ticketHour = int64(time.Hour / time.Second)

// ticketKeys returns the session ticket keys for a time. The first key encrypts, and all of them decrypt. Each secret
// yields three keys: for the current hour, for the previous hour (recent tickets), and for the next hour (tickets from
// nodes with a fast clock). There are several secrets while the cluster key is being rotated.
func ticketKeys(secrets [][]byte, now time.Time) []ticketKey {
	hour := now.Unix() / ticketHour
	var keys []ticketKey
	for _, secret := range secrets {
		for _, h := range []int64{hour, hour - 1, hour + 1} {
			key, err := hkdf.Key(sha256.New, secret, nil, fmt.Sprintf("lb session tickets, hour %d", h), 32)
			if err != nil {
				panic("worker: derive a ticket key: " + err.Error()) // the lengths are constant
			}
			keys = append(keys, key)
		}
	}
	return keys
}

// ticketFile holds the secret of a standalone node. The file is in run_dir, so it outlives workers and supervisors. It
// does not survive a reboot if run_dir is in memory.
const ticketFile = "tickets.key"

// ownSecret reads the secret, or creates it.
func ownSecret(runDir string) ([]byte, error) {
	path := filepath.Join(runDir, ticketFile)
	secret, err := os.ReadFile(path)
	if err == nil && len(secret) == 32 {
		return secret, nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the secret of session tickets: %w", err)
	}
	secret = make([]byte, 32)
	rand.Read(secret) // it never returns an error
	if err := atomicfile.Write(path, secret, 0o600); err != nil {
		return nil, fmt.Errorf("save the secret of session tickets: %w", err)
	}
	return secret, nil
}

// ticketTick is the interval of checks for a new hour. A delay does no harm, because
// workers already have the key of the next hour.
const ticketTick = 20 * time.Second

// runTickets sends every worker the keys of the current hour.
func (sv *Supervisor) runTickets() {
	for {
		select {
		case <-pace.After(ticketTick):
			_ = each(sv.connected(), func(w *worker) error { return sv.sendTickets(sv.ctx, w, w.conn) })
		case <-sv.ctx.Done():
			return
		}
	}
}

// SetTickets replaces the secrets at run time, for the rotation of a cluster's key.
func (sv *Supervisor) SetTickets(secrets [][]byte) {
	sv.mu.Lock()
	sv.options.Tickets = secrets
	sv.mu.Unlock()
	all := sv.connected()
	sv.mu.Lock()
	for _, w := range all {
		w.ticketKeysHour = 0
	}
	sv.mu.Unlock()
	_ = each(all, func(w *worker) error { return sv.sendTickets(sv.ctx, w, w.conn) }) // the next tick retries after a failure
}

// sendTickets sends the keys to a worker, unless it has them.
func (sv *Supervisor) sendTickets(ctx context.Context, w *worker, c *control.Conn) error {
	now := time.Now()
	hour := now.Unix() / ticketHour
	sv.mu.Lock()
	has, secrets := w.ticketKeysHour == hour, sv.options.Tickets
	sv.mu.Unlock()
	if has {
		return nil
	}
	_, err := c.Quick(ctx, control.OpTickets, ticketKeys(secrets, now), nil, nil)
	if err == nil {
		sv.mu.Lock()
		w.ticketKeysHour = hour
		sv.mu.Unlock()
	}
	return err
}
