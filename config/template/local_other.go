//go:build !linux

package template

// LocalMachine returns no data, because this system cannot be a node.
func LocalMachine() Machine { return Machine{Values: map[string]any{}} }
