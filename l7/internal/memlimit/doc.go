// Package memlimit compares the memory of the process with limits.memory, and finds the clients that hold most of it.
package memlimit
