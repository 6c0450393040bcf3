// Package osupgrade upgrades this machine to its site's target OS image.
//
// Package fetcher stages the image, and [Controller] arms it when package restart calls it. Package roles/rollout
// decides the order of the nodes, and package assessment decides whether the machine keeps the image.
package osupgrade
