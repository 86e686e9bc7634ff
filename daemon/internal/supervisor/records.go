package supervisor

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/folders"
	"github.com/cirque-lb/lb/internal/privilege"
)

// Workers parse all traffic, so the supervisor treats them as untrusted. Everything that the supervisor gave the
// workers is recorded in run_dir, where workers cannot write. When the next supervisor recovers the binary, descriptors
// and configuration from a worker, it accepts them only if they match these records.

// workerRecord describes a worker process. The record is saved in a file next to the worker's control socket.
type workerRecord struct {
	Socket     fileID          `json:"socket"`   // identifies the socket, whose name may be reused
	PID        int             `json:"pid"`      // 0 if the worker has no record file
	Start      string          `json:"start"`    // see startOf; empty if unknown
	Protocol   int             `json:"protocol"` // protocol version of the supervisor that started the worker
	Set        int             `json:"set"`
	Index      int             `json:"index"`
	Processes  int             `json:"processes"`
	Threads    int             `json:"threads"`
	Program    fileID          `json:"program"`
	Cache      fileID          `json:"cache"`
	Limits     fileID          `json:"limits"`
	Disks      []diskRecord    `json:"disks,omitempty"`
	DiskErrors []string        `json:"disk_errors,omitempty"`
	User       *privilege.User `json:"user,omitempty"` // nil if the worker runs as the supervisor's user
	folders.Grant
	spoolRecord
	drainRecord
}

// drainRecord describes the drain of a worker.
type drainRecord struct {
	End        time.Time `json:"drain_end,omitzero"`   // the deadline; zero until a supervisor starts the drain
	LingerFrom time.Time `json:"linger_from,omitzero"` // when drain.timeout ends
	Evicted    bool      `json:"evicted,omitempty"`    // End was brought forward
}

// diskRecord describes a disk of the cache.
type diskRecord struct {
	File    fileID        `json:"file"`
	Timeout time.Duration `json:"timeout"` // ns
}

// recordFiles matches the records of all workers in a run directory.
const recordFiles = "worker-*-*.json"

func recordPath(socket string) string { return strings.TrimSuffix(socket, ".sock") + ".json" }

// newRecord describes a worker that this supervisor has started.
func newRecord(w *worker) workerRecord {
	set := w.set
	r := workerRecord{
		Socket: idOfPath(w.socket), PID: w.pid, Start: startOf(w.pid), Protocol: control.Protocol,
		Set: set.number, Index: w.index, Processes: set.processes, Threads: set.threads,
		Program: idOf(set.binary), Cache: idOf(set.cache), Limits: idOf(set.limits), DiskErrors: set.diskErrors,
	}
	for _, d := range set.disks {
		r.Disks = append(r.Disks, diskRecord{idOf(d.File), d.Timeout})
	}
	return r
}

// startOf returns the boot ID and the start time of a process. These two values distinguish the process from later
// processes with the same pid, and the process cannot change them. The result is "" if there is no such process, or if
// /proc hides the process.
func startOf(pid int) string {
	const startTime = 22 // the number of the field in proc_pid_stat(5)
	start := readStat(pid).field(startTime)
	if start == "" {
		return ""
	}
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return fmt.Sprintf("%s %s", bytes.TrimSpace(boot), start)
}

// recordOf returns the record that belongs to a control socket. If there is no record, the result's PID is 0.
func recordOf(socket string) (workerRecord, error) {
	var r workerRecord
	if found, err := readRecord(recordPath(socket), &r); !found || r.Socket != idOfPath(socket) {
		return workerRecord{}, err
	}
	return r, nil
}

// recordsOurProtocol reports whether the worker of a control socket started with a version of the
// protocol that this binary supports.
func recordsOurProtocol(socket string) bool {
	r, _ := recordOf(socket)
	return r.PID != 0 && control.Supports(r.Protocol)
}

// loadRecord returns the record of the worker that sent h on a control socket. It returns control.ErrInvalid if the
// sender is not the recorded process.
func (sv *Supervisor) loadRecord(socket string, h control.HelloReply) (workerRecord, error) {
	r, err := recordOf(socket)
	switch {
	case err != nil:
		return r, err
	case r.PID == 0:
		return sv.deriveRecord(socket, h)
	case r.PID != h.PID:
		return r, fmt.Errorf("%w: pid %d serves the socket of pid %d", control.ErrInvalid, h.PID, r.PID)
	}
	return r, nil
}

// deriveRecord reconstructs a worker's lost record. It takes the worker's position from the socket's name, and the
// cache disks from data_dir. It cannot tell which binary the worker runs. So if a worker in this set has to be
// restarted, the supervisor uses its own binary.
func (sv *Supervisor) deriveRecord(socket string, h control.HelloReply) (workerRecord, error) {
	r := workerRecord{Processes: h.Processes, Threads: h.Threads}
	if _, err := fmt.Sscanf(filepath.Base(socket), "worker-%d-%d", &r.Set, &r.Index); err != nil || r.Index < 0 || r.Index >= r.Processes {
		return r, fmt.Errorf("%w: a set of %d processes has no position for this socket", control.ErrInvalid, r.Processes)
	}
	timeouts := strings.Fields(h.Disks)
	for i, path := range sv.listedDisks() {
		if i < len(timeouts) {
			timeout, _ := time.ParseDuration(timeouts[i]) // cannot fail: checked when h was validated
			r.Disks = append(r.Disks, diskRecord{idOfPath(path), timeout})
		}
	}
	return r, nil
}

// correct overwrites what the worker claims in h with the recorded values.
func (r workerRecord) correct(h *control.HelloReply) {
	h.Set, h.Index, h.Processes, h.Threads = r.Set, r.Index, r.Processes, r.Threads
	if r.PID == 0 {
		return
	}
	h.Draining = h.Draining || !r.End.IsZero()
	h.Drain = max(0, time.Until(r.End).Milliseconds())
}

// recordDrain saves a worker's drain deadline, so that the worker cannot claim a later deadline when it is adopted.
func (sv *Supervisor) recordDrain(w *worker) {
	r := w.record
	if r.PID == 0 {
		return
	}
	sv.saving.Lock() // so that an older state cannot overwrite a newer one
	defer sv.saving.Unlock()
	sv.mu.Lock()
	r.drainRecord = w.drain
	sv.mu.Unlock()
	sv.saveRecord(recordPath(w.socket), r)
	if w.gone() {
		// The worker has exited, and the save above may have recreated a file that handleExit had already removed.
		_ = os.Remove(recordPath(w.socket))
	}
}

// removeSocket removes the control socket and the record of a worker. The record is removed first, because a new worker
// may use the name as soon as the socket is gone.
func removeSocket(socket string) {
	_ = os.Remove(recordPath(socket))
	_ = os.Remove(socket)
}

// configsFile lists the digests of the configurations that workers may be serving. A new supervisor gets its first
// configuration from an adopted worker, and verifies it against this list. A forged configuration would be dangerous,
// because it names the workers' user and the files that the supervisor opens.
const configsFile = "configs.json"

// recordConfig saves an update's digest before any worker switches to the update. The previous digest is kept too,
// because some workers may still serve the previous configuration when the supervisor exits.
func (sv *Supervisor) recordConfig(u *Update) {
	digests := []string{u.digest}
	sv.mu.Lock()
	if sv.update != nil {
		digests = append(digests, sv.update.digest)
	}
	sv.mu.Unlock()
	sv.saveRecord(filepath.Join(sv.options.RunDir, configsFile), digests)
}

// errUnrecorded means that no supervisor has recorded the configuration that a worker returned.
var errUnrecorded = errors.New("run_dir has no record of the configuration")

// checkRecorded returns errUnrecorded unless a supervisor sent this update to its workers.
func (sv *Supervisor) checkRecorded(u *Update) error {
	var digests []string
	if _, err := readRecord(filepath.Join(sv.options.RunDir, configsFile), &digests); err != nil {
		return err
	}
	if !slices.Contains(digests, u.digest) {
		return errUnrecorded
	}
	return nil
}

// saveRecord replaces a file atomically. It does not sync, because no worker survives a reboot. A failure is only
// logged. The next supervisor can still adopt the workers, but will not take over a binary or configuration that it
// cannot verify.
func (sv *Supervisor) saveRecord(path string, record any) {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path))
	if err == nil {
		if err = errors.Join(json.NewEncoder(f).Encode(record), f.Close()); err == nil {
			err = os.Rename(f.Name(), path)
		}
		if err != nil {
			_ = os.Remove(f.Name())
		}
	}
	if err != nil {
		sv.options.Log.Warn("save a record for the next supervisor", "err", err)
	}
}

// readRecord reads a file written by saveRecord. A file that was truncated by a host crash counts as missing.
func readRecord(path string, record any) (found bool, err error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	return err == nil && json.Unmarshal(text, record) == nil, err
}
