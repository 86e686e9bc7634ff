// Package api has the types of the admin API, as lbctl prints them in JSON: status, changes, canaries and the
// cache. A released field keeps its name and meaning.
package api
