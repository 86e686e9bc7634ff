// Package atomicfile replaces files so that a reader, also after a crash, finds either the old content or the new.
//
// It overrides two defaults of renameio. That library prefers $TMPDIR for the new content, where a killed process would
// leave keys behind. And its WriteFile keeps the old file's permissions, even if the caller asks for others.
package atomicfile

import (
	"io/fs"
	"path/filepath"

	"github.com/google/renameio/v2"
)

// Write replaces the file at path by one with this content and these permissions.
func Write(path string, data []byte, perm fs.FileMode) error {
	f, err := Create(path, perm)
	if err != nil {
		return err
	}
	defer func() { _ = f.Cleanup() }()
	if _, err := f.Write(data); err != nil {
		return err
	}
	return f.CloseAtomicallyReplace()
}

// Create opens a hidden file beside path, for content that comes in pieces. The caller defers Cleanup, and ends with
// CloseAtomicallyReplace.
func Create(path string, perm fs.FileMode) (*renameio.PendingFile, error) {
	return renameio.NewPendingFile(path, renameio.WithTempDir(filepath.Dir(path)), renameio.WithStaticPermissions(perm))
}
