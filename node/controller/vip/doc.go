// Package vip keeps the site's virtual IP on one master. It runs the lease of package roles/vip over the mesh, probes
// for the address, assigns it, and reports why it is down.
//
// Renewals run in a goroutine of their own ([Controller.Run]), which waits for neither the disk nor the coordinator.
// The kernel removes the address if they stop.
package vip
