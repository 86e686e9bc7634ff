// Package httpmsg builds, checks and corrects requests and responses. It has no state and does no I/O.
package httpmsg
