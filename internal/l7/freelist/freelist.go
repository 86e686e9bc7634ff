package freelist

import (
	"fmt"
	"reflect"
	"slices"
)

// Poison makes the threads overwrite each object that returns to a free list, so that a
// holder of a stale pointer fails at once. Tests set it.
var Poison bool

const (
	// maxFree bounds each free list of a thread.
	maxFree = 1024
	// quarantine delays reuse while Poison is set: an object is reused only after this many more have been freed. If it
	// were reused at once, a stale pointer would see valid data again and go unnoticed.
	quarantine = 4
)

// List keeps objects of one type for reuse.
//
// A reused object serves a different client, so Reset must leave no data behind. Each field must be zero or an empty
// slice, which may keep its capacity. To exempt a field that holds no request data, such as a serial number, tag it
// `recycle:"keep"`. If Poison is set, Put panics when it finds any other field that was not cleared.
type List[T any, P interface {
	*T
	Reset()
}] struct{ free []*T }

// Get returns an object that was reset, or a new one.
func (f *List[T, P]) Get() *T {
	n := len(f.free)
	if Poison {
		return f.oldest()
	}
	if n == 0 {
		return new(T)
	}
	o := f.free[n-1]
	f.free = f.free[:n-1]
	return o
}

// oldest is like Get, but delays reuse. It returns the object that has been free for longest, or a new one if the list
// is too short; see the constant quarantine.
func (f *List[T, P]) oldest() *T {
	if len(f.free) <= quarantine {
		return new(T)
	}
	o := f.free[0]
	f.free = slices.Delete(f.free, 0, 1)
	return o
}

// Put resets o, and keeps it unless the list is full. The caller must not use o afterwards.
func (f *List[T, P]) Put(o *T) {
	if Poison && slices.Contains(f.free, o) {
		panic(fmt.Sprintf("%T was recycled twice", o))
	}
	P(o).Reset()
	if Poison {
		if path, found := leftover(reflect.ValueOf(o).Elem()); found {
			panic(fmt.Sprintf("Reset of %T leaves a value in %s", o, path))
		}
	}
	if len(f.free) < maxFree {
		f.free = append(f.free, o)
	}
}

// Fill returns *p. If that is nil, it first sets it to an object from Get.
func (f *List[T, P]) Fill(p **T) *T {
	if *p == nil {
		*p = f.Get()
	}
	return *p
}

// Drop passes *p to Put unless it is nil, and sets it to nil.
func (f *List[T, P]) Drop(p **T) {
	if *p != nil {
		f.Put(*p)
		*p = nil
	}
}

// leftover finds a field that Reset should have cleared, and returns its path, such as ".parser.Target".
func leftover(v reflect.Value) (path string, found bool) {
	switch {
	case v.IsZero():
		return "", false
	case v.Kind() == reflect.Slice:
		return "", v.Len() > 0
	case v.Kind() != reflect.Struct:
		return "", true
	}
	for i := range v.NumField() {
		if v.Field(i).IsZero() {
			continue
		}
		if field := v.Type().Field(i); field.Tag.Get("recycle") != "keep" {
			if path, found := leftover(v.Field(i)); found {
				return "." + field.Name + path, true
			}
		}
	}
	return "", false
}

// IsFull reports whether Put drops the next object.
func (f *List[T, P]) IsFull() bool { return len(f.free) >= maxFree }
