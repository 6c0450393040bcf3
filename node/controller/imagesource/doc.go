// Package imagesource starts rollouts from sources other than a user's command: a tag in a registry ([TagFollower]), and
// the Site resource in the site's own Kubernetes ([SiteResource]). Both only request a rollout. The coordinator fetches
// the image and commits the target, and package rollout decides the order.
//
// People, or Flux and Argo CD, change the spec of the resource Site; its status shows what came of it. Nothing goes from
// the ledger into the spec. So what a person decides on a machine stays, although the spec says something else: the spec
// speaks once for each of its generations (history S41). An object that is older than what the site has taken, or another
// object of that name, comes from a restored datastore, and nobody follows it until a person says so.
package imagesource
