// Package osupgrade brings this machine to the OS image that its site has chosen.
//
// [Fetch] stages the image, [Preload] imports its container images into K3s, and [Rollout] arms it and reboots when the
// node holds the lease. Package roles/rollout decides the order of the nodes, and package assessment decides whether
// the machine keeps the image.
package osupgrade
