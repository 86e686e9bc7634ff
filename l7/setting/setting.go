// Package setting defines the types that have a special meaning for l7.Settings.Decode:
//
//	var c struct {
//		Rules   setting.File  `yaml:"rules" need:"true"`
//		MaxBody setting.Bytes `yaml:"max_body" default:"1MiB"`
//	}
//	err := settings.Decode(&c)
//
// Before 1.0, the changelog lists each incompatible change to this package.
package setting

import "strconv"

// File is a setting that names a file. The supervisor reads the file for the workers, and shares the contents with the
// other nodes. The filter is rebuilt when the file changes.
type File struct {
	Name    string
	Content []byte
	// Read reports whether the file has been loaded. It is false, and Content is nil, when only the configuration's
	// text is being checked.
	Read bool
}

// Pool names a pool, for Session.PoolNamed. A configuration without that pool is rejected.
type Pool string

// Bytes is a size in bytes. A configuration file writes it as 500, 64KiB or 1MiB.
type Bytes int64

// Share is a fraction between 0 and 1. A configuration file writes it as a percentage, such as 20%.
type Share float64

// String formats the size in the largest unit that divides it evenly.
func (b Bytes) String() string {
	for _, u := range []struct {
		name string
		size Bytes
	}{{"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}} {
		if b != 0 && b%u.size == 0 {
			return strconv.FormatInt(int64(b/u.size), 10) + u.name
		}
	}
	return strconv.FormatInt(int64(b), 10) + "B"
}

// String writes the share in percent.
func (s Share) String() string { return strconv.FormatFloat(float64(s)*100, 'f', -1, 32) + "%" }
