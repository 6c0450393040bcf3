//go:build !linux

package config

func isMountPoint(string) bool { return false }
