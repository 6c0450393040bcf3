// Package osupgrade upgrades this machine to its site's target OS image.
//
// [Fetcher] stages the image, [Preloader] imports its container images into K3s, and [Controller] arms it when package
// restart calls it. Package roles/rollout decides the order of the nodes, and package assessment decides whether the
// machine keeps the image.
package osupgrade
