// Package access answers operators: people whose keys the site has let in, and who ask from a laptop what root asks on
// the machine itself.
//
// Every node answers for itself, on streams of [api.Protocol]. The other end of a stream is who it says, by TLS, and
// nobody between the two can read or change anything. A [Authorizer] judges each request anew, by the decisions that this
// node has; a [AuditLog] keeps who asked for what.
package access
