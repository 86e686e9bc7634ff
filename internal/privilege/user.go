package privilege

import (
	"flag"
	"fmt"
	"os"
	"os/user"
	"strconv"
	"strings"
)

// User holds the IDs with which a process runs.
type User struct {
	UID    uint32   `json:"uid"`
	GID    uint32   `json:"gid"`
	Groups []uint32 `json:"groups,omitempty"` // supplementary groups
}

// String returns UID:GID, followed by :GID for each supplementary group.
func (u User) String() string {
	text := fmt.Sprintf("%d:%d", u.UID, u.GID)
	for _, gid := range u.Groups {
		text += fmt.Sprintf(":%d", gid)
	}
	return text
}

// Set parses the output of String.
func (u *User) Set(text string) error {
	var ids []uint32
	for field := range strings.SplitSeq(text, ":") {
		id, err := strconv.ParseUint(field, 10, 32)
		if err != nil {
			return err
		}
		ids = append(ids, uint32(id))
	}
	if len(ids) < 2 {
		return fmt.Errorf("%q is not UID:GID", text)
	}
	u.UID, u.GID, u.Groups = ids[0], ids[1], ids[2:]
	return nil
}

// WithGroups returns a copy of u with the supplementary groups that a login would give it. Groups named in the
// arguments are left out.
//
// In a container, the user often has no entry in /etc/passwd. Such a user gets the groups of this process, which the
// operator has chosen with the container's --group-add option. Root's group is not passed on.
func (u User) WithGroups(except ...string) User {
	var ids []string
	if entry, err := user.LookupId(fmt.Sprint(u.UID)); err == nil {
		ids, _ = entry.GroupIds() // on error, as without /etc/group, the user gets no supplementary groups
	} else {
		own, _ := os.Getgroups()
		for _, gid := range own {
			if gid != 0 {
				ids = append(ids, strconv.Itoa(gid))
			}
		}
	}
	omitted := map[string]bool{fmt.Sprint(u.GID): true}
	for _, name := range except {
		if group, err := user.LookupGroup(name); err == nil {
			omitted[group.Gid] = true
		}
	}
	u.Groups = nil
	for _, id := range ids {
		if gid, err := strconv.ParseUint(id, 10, 32); err == nil && !omitted[id] {
			u.Groups = append(u.Groups, uint32(gid))
		}
	}
	return u
}

// groupList returns Groups in the type that Setgroups takes.
func (u User) groupList() (list []int) {
	for _, gid := range u.Groups {
		list = append(list, int(gid))
	}
	return list
}

// UserFlag defines the --user flag, through which Start tells the child which user to pass to Drop.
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

// fallbackStoreID is the UID and GID of lbd-store on a host without such a user. It differs from the ID of the user
// "nobody", which workers fall back to. Neither Debian nor systemd allocates 65533, and it lies within the range of IDs
// that containers map.
const fallbackStoreID = 65533

// StoreUser returns the user that lbd-store runs as. Workers must run as a different user, because they parse untrusted
// traffic.
func StoreUser() User {
	if u, found := Lookup("lbd-store"); found {
		return u
	}
	return User{UID: fallbackStoreID, GID: fallbackStoreID}
}
