package node

import (
	"bytes"
	"crypto/sha256"
	"fmt"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/config"
)

// When a reload rejects an edit, the edit is still in the file. A new supervisor reads that file, so an upgrade or a
// restart after a crash could put the rejected edit into effect. To prevent this, data_dir records the rejection until
// a later reload passes the review.

// editID returns the first line of the rejection record. That line identifies the edit by digests of the old and the
// new text.
func editID(from, to []byte) []byte {
	return fmt.Appendf(nil, "%x %x\n", sha256.Sum256(from), sha256.Sum256(to))
}

// saveVerdict saves the errors for which the review rejected a reload. If there are none, it clears the record.
func (lc *Lifecycle) saveVerdict(now, then running, harm config.Errors) {
	var record []byte
	if len(harm) > 0 && !bytes.Equal(now.settings, then.settings) {
		record = append(editID(now.settings, then.settings), harm.Public()...)
	}
	if err := lc.dataDir.WriteRefused(record); err != nil {
		lc.log.Warn("the next start will not know whether this reload was rejected", "err", err)
	}
}

// checkRefused returns an error if the last reload rejected exactly this edit of the file.
func checkRefused(dir datadir.Dir, from, to []byte) error {
	record, _ := dir.ReadRefused() // ignore the error: an unreadable record must not stop lbd from starting
	harm, found := bytes.CutPrefix(record, editID(from, to))
	if !found {
		return nil
	}
	return fail(Rejected, "fix the cause", "the change is rejected: %s", harm)
}
