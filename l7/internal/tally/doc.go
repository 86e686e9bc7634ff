// Package tally has the request metrics of a thread, and adds up those of all threads.
package tally
