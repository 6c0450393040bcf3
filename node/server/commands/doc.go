// Package commands does what a person asks of a member of a site through its API: it says what a command comes to,
// refuses it with a reason, and decides it. What is decided here is carried out by the controllers, on every node.
package commands
