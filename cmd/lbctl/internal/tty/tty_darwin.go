package tty

import "golang.org/x/sys/unix"

const getMode, setMode = unix.TIOCGETA, unix.TIOCSETA

// NoKey disables a control character in Termios.Cc (_POSIX_VDISABLE).
const NoKey = 0xff
