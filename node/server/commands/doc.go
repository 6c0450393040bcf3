// Package commands implements the API operations of a site member. A command plans a change, refuses it with a reason,
// or commits it to the ledger. The controllers on each node then carry it out.
package commands
