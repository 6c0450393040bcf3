// Package configuration applies the site's cloud-config. Package restart restarts the agent or the machine if the change
// requires it, and package assessment then decides whether the machine keeps it.
package configuration
