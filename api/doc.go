// Package api is how a node is asked: the types that its agent answers with, the client, and the
// tables that people read.
//
// What the types look like in JSON is a promise to scripts and dashboards; a change goes into docs/CHANGELOG.md. The
// package knows nothing of the mesh, so that its client builds on every operating system.
package api
