// Package freelist keeps the objects of requests for reuse by one thread.
package freelist
