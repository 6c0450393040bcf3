// Package imagesource starts rollouts from sources other than a user's command: the site's configuration
// ([ReleaseStarter]), a tag in a registry ([TagFollower]), and the Site resource in the site's own Kubernetes
// ([SiteResource]). The configuration selects one of them. They only request a rollout, and retry by one rule.
// The coordinator fetches the image and commits the target, and package rollout decides the order.
//
// Users, Flux or Argo CD change the Site's spec, and its status shows the result. The ledger is never written back to
// the spec. Each generation of the spec is applied only once, so a later command on a machine overrides it. An object
// that is older than the applied generation, or has another UID, comes from a restored datastore and is ignored until a
// user confirms it.
package imagesource
