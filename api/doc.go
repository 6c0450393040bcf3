// Package api defines the agent's API: its endpoints and types, the client, and the human-readable output.
//
// Scripts and dashboards depend on the JSON encoding of these types, so record changes in docs/CHANGELOG.md. The
// package does not depend on the mesh, so that the client builds on every operating system.
package api
