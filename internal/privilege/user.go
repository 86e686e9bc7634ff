package privilege

import (
	"flag"
	"fmt"
	"os/user"
)

// User has the IDs with which a process runs.
type User struct{ UID, GID uint32 }

// String returns UID:GID.
func (u User) String() string { return fmt.Sprintf("%d:%d", u.UID, u.GID) }

// Set parses UID:GID.
func (u *User) Set(text string) error {
	_, err := fmt.Sscanf(text, "%d:%d", &u.UID, &u.GID)
	return err
}

// UserFlag defines the flag by which Start passes the argument of Drop. The binary must print its
// flags for -h.
func UserFlag(flags *flag.FlagSet, u *User) { flags.Var(u, "user", "`UID:GID` to change to") }

// Lookup returns a user of the host by its name or its uid.
func Lookup(name string) (u User, found bool) {
	entry, err := user.Lookup(name)
	if err != nil {
		entry, err = user.LookupId(name)
	}
	found = err == nil && u.Set(entry.Uid+":"+entry.Gid) == nil
	return u, found
}

// fallbackStoreID differs from that of nobody, which workers fall back to. Neither Debian nor systemd
// allocates it, and containers map it.
const fallbackStoreID = 65533

// StoreUser returns the user of lbd-store. Workers must not have it, because they parse the traffic.
func StoreUser() User {
	if u, found := Lookup("lbd-store"); found {
		return u
	}
	return User{fallbackStoreID, fallbackStoreID}
}
