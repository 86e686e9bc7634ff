package filter

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/cirque-lb/lb/internal/textfile"
)

// userTable holds users and their password hashes.
type userTable struct {
	hashes  map[string]passwordHash // by user name
	slowest passwordHash
	// lines has the first line of a file that names each user, even if that line is bad.
	lines map[string]int
}

func newUserTable() *userTable {
	return &userTable{hashes: map[string]passwordHash{}, lines: map[string]int{}}
}

var (
	errNoColon     = errors.New("not name:hash")
	errListedTwice = errors.New("the name is listed twice")
)

func (u *userTable) add(name, hash string) error {
	if name == "" || strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r == 0x7f || r == ':' }) {
		return errors.New("the name is empty, or has a colon or a control character")
	}
	h, err := parsePasswordHash(hash)
	if err != nil {
		return err
	}
	if _, twice := u.hashes[name]; twice {
		return errListedTwice
	}
	u.hashes[name] = h
	if u.slowest.Cost <= h.Cost {
		u.slowest = h
	}
	return nil
}

// parseUsers reads a file of users. Lines that begin with # are comments. It skips bad lines, and returns the error of
// the first. A user who is named on a bad line is locked, since that line may be meant to replace another.
func parseUsers(text []byte) (_ *userTable, firstErr error) {
	u := newUserTable()
	var locked []string
	for number, line := range textfile.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		err := errNoColon
		name, hash, ok := strings.Cut(line, ":")
		if ok {
			hash, _, _ = strings.Cut(hash, ":") // a comment may follow
			err = u.add(name, hash)
		}
		u.lines[name] = cmp.Or(u.lines[name], number)
		if err != nil && strings.Contains(line, "\x00") {
			err = fmt.Errorf("it %w", textfile.ErrNUL)
		}
		if err != nil {
			locked = append(locked, name)
			firstErr = cmp.Or(firstErr, fmt.Errorf("line %d: %w", number, err))
		}
	}
	for _, name := range locked {
		delete(u.hashes, name)
	}
	return u, firstErr
}

// users are the users of one filter. A name that is both in the settings and in the file is locked.
type users struct {
	listed *userTable
	file   *userTable // shared with the other filters that name the file
}

func (u users) hashOf(name string) (_ passwordHash, exists bool) {
	if h, isListed := u.listed.hashes[name]; isListed {
		return h, u.file.lines[name] == 0
	}
	h, exists := u.file.hashes[name]
	return h, exists
}

func (u users) isEmpty() bool { return len(u.listed.hashes)+len(u.file.hashes) == 0 }

// slowest returns the hash that takes longest to check.
func (u users) slowest() passwordHash {
	if len(u.listed.hashes) == 0 || u.file.slowest.Cost > u.listed.slowest.Cost {
		return u.file.slowest
	}
	return u.listed.slowest
}

// checkOverlap returns an error for the first line of the file that names a user of the settings.
func (u users) checkOverlap() error {
	first := 0
	for name := range u.listed.hashes {
		if line := u.file.lines[name]; line > 0 && (first == 0 || line < first) {
			first = line
		}
	}
	if first == 0 {
		return nil
	}
	return fmt.Errorf("line %d: %w", first, errListedTwice)
}
