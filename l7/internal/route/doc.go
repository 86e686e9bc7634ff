// Package route selects the route of a request, also if backends would read its path or query in different ways.
package route
