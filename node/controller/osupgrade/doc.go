// Package osupgrade brings this machine to the OS image that its site has chosen.
//
// [Fetcher] stages the image, [Preloader] imports its container images into K3s, and [Controller] arms it when package
// restart says so. Package roles/rollout decides the order of the nodes, and package assessment decides whether the
// machine keeps the image.
package osupgrade
