// Package access serves the agent's API to remote users, whose keys the site has authorized.
//
// Every node serves its own API on streams of [api.Protocol]. TLS authenticates the peer and protects the stream end to
// end. An [Authorizer] checks each request against the node's copy of the ledger, and an [AuditLog] records it.
package access
