// Package systemd tests k3s and deploy/systemd against real systemd and D-Bus, in a container booted from a
// minimal Debian. It requires root and cleans up after itself.
package systemd
