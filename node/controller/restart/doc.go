// Package restart reboots the machine or restarts the agent without taking the site down.
//
// A node needs a lease from the coordinator for every planned disruption. [Turns] requests and starts that lease.
// [Departure] prepares the reboot: it runs the cloud-config's restart stage, drains the node and transfers leadership.
// [Reboot] is the controller for a reboot that an operator requested, and [Wish] keeps that request across agent
// restarts. [Restart], [RestartAgent] and [PowerOff] act immediately, without a lease.
package restart
