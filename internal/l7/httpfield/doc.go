// Package httpfield reads header fields as backends do. Many backends treat X_User as X-User, so a proxy that removed
// only the second would let a client forge its identity. Code that guards a field compares names like this:
//
//	httpfield.SameName(field.Name, "x-user")
//
// The package also lists the fields that backends trust (IsFromProxy, IsCredential), matches names with patterns
// (Globs), and reads cookies (Cookies).
package httpfield
