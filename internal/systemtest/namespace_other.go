//go:build !linux

package systemtest

// IsolateMounts does nothing, because only Linux has mount namespaces.
func IsolateMounts() {}
