package node

import (
	"bytes"
	"crypto/sha256"
	"fmt"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/config"
)

// An edit that a reload has refused stays in the file, where an upgrade or a start after a crash would find it. So data_dir
// remembers the refusal until a reload passes the review.

// editID is the first line of that record. It no longer matches if either text changes.
func editID(from, to []byte) []byte {
	return fmt.Appendf(nil, "%x %x\n", sha256.Sum256(from), sha256.Sum256(to))
}

// saveVerdict records the harm for which a reload is refused, or that there is none.
func (lc *Lifecycle) saveVerdict(now, then running, harm config.Errors) {
	var record []byte
	if len(harm) > 0 && !bytes.Equal(now.settings, then.settings) {
		record = append(editID(now.settings, then.settings), harm.Public()...)
	}
	if err := lc.dataDir.WriteRefused(record); err != nil {
		lc.log.Warn("the next start will not know whether this reload was refused", "err", err)
	}
}

// checkRefused returns an error if the last reload has refused this edit of the file.
func checkRefused(dir datadir.Dir, from, to []byte) error {
	record, _ := dir.ReadRefused() // an unreadable record must not prevent a start
	harm, found := bytes.CutPrefix(record, editID(from, to))
	if !found {
		return nil
	}
	return fail(Rejected, "fix the cause", "the change is refused: %s", harm)
}
