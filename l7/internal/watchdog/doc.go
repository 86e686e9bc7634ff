// Package watchdog logs the stack of an event loop that is blocked.
package watchdog
