// Package freelist keeps requests from allocating, because the garbage collector would cost CPU and add latency. A
// List keeps objects for reuse by one thread, and so needs no lock:
//
//	x := list.Get()
//	list.Put(x) // resets x
//
// A pointer that outlives Put would pass data to another client. Tests set Poison to find such pointers.
package freelist
