// Package tty changes the mode of a terminal, for password prompts and the live view.
//
// Both need Ctrl-C to keep working and reads that can be abandoned, which golang.org/x/term does not
// offer. Linux and macOS name the calls differently.
package tty

import (
	"os"

	"golang.org/x/sys/unix"
)

// Is reports whether f is a terminal.
func Is(f *os.File) bool {
	_, err := unix.IoctlGetTermios(int(f.Fd()), getMode)
	return err == nil
}

// Change applies edit to the mode of f until the call of restore. It fails if f is no terminal.
func Change(f *os.File, edit func(*unix.Termios)) (restore func(), err error) {
	before, err := unix.IoctlGetTermios(int(f.Fd()), getMode)
	if err != nil {
		return nil, err
	}
	after := *before
	edit(&after)
	if err := unix.IoctlSetTermios(int(f.Fd()), setMode, &after); err != nil {
		return nil, err
	}
	return func() { _ = unix.IoctlSetTermios(int(f.Fd()), setMode, before) }, nil // fails only if the terminal is gone
}
