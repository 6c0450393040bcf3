// Package restart reboots the machine or restarts the agent without taking the site down.
//
// A node needs a lease from the coordinator for every planned disruption. [LeaseClient] requests and starts that lease.
// [Sequence] prepares the reboot: it runs the cloud-config's restart stage, drains the node and transfers leadership.
// [RebootController] is the controller for a reboot that an operator requested, and [Requests] keeps that request across agent
// restarts. [Machine], [Agent] and [PowerOff] act immediately, without a lease.
package restart
