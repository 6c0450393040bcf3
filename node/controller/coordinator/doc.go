// Package coordinator has the controllers that act for the whole site. They commit the decisions of the planners,
// grant restart leases, raise the feature level, replace masters and keep Kubernetes in step with the ledger.
package coordinator
