// Package displace gives places of a full backend to waiting clients, by ending requests of the client network that
// has most.
package displace
