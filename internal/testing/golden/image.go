package golden

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"os"
	"reflect"
	"testing"

	"golang.org/x/sys/unix"
)

// Image returns the pages of a large file that are not zero, compressed.
func Image(f *os.File) []byte {
	const pageSize = 4096
	pages := map[int64][]byte{}
	for at := int64(0); ; at += pageSize {
		var err error
		if at, err = f.Seek(at, unix.SEEK_DATA); err != nil { // no more data
			break
		}
		page := make([]byte, pageSize)
		Must(f.ReadAt(page, at))
		page = bytes.TrimRight(page, "\x00")
		if len(page) > 0 {
			pages[at] = page
		}
	}
	var image bytes.Buffer
	w := gzip.NewWriter(&image)
	Must(w.Write(Must(json.Marshal(pages))))
	return Must(&image, w.Close()).Bytes()
}

// Restore writes an Image into a file of zeros.
func Restore(t *testing.T, f *os.File, image []byte) {
	var pages map[int64][]byte
	if err := json.NewDecoder(Must(gzip.NewReader(bytes.NewReader(image)))).Decode(&pages); err != nil {
		t.Fatal(err)
	}
	for at, page := range pages {
		Must(f.WriteAt(page, at))
	}
}

// Offsets returns the size of a struct that processes share, and the offsets of its fields, for Stable.
func Offsets[T any]() map[string]uintptr {
	all := map[string]uintptr{"size of the struct": reflect.TypeFor[T]().Size()}
	for f := range reflect.TypeFor[T]().Fields() {
		if f.Name != "_" && f.Name != "Unused" {
			all[f.Name] = f.Offset
		}
	}
	return all
}
