// Package configuration applies the site's cloud-config, or one given to this machine alone, and restarts the agent or
// reboots under a lease if the change requires it. Package assessment then decides whether the machine keeps it.
package configuration
