// Package clock keeps the clocks of a site together without an uplink. It configures the chronyd of Muster's OS image,
// and does nothing on other systems.
//
// The masters serve time on the mesh, and every node polls them. Without an upstream server, chrony's orphan mode makes
// one master the reference. By itself it would choose the lowest address, even if that machine has just booted with a
// dead RTC battery. Each node therefore ranks its own clock, and uses the rank as its orphan stratum. chrony ignores
// sources above that stratum, so time flows only from better clocks to worse ones, and the address only breaks ties.
//
// A rank is a node's opinion of itself. It protects against faults, not against a master that lies. If all masters boot
// together with plausible clocks that differ, the lowest address still wins.
//
// chronyd follows only configured servers and the masters, because it cannot limit the steps of a single source, and
// would pass a false time on to the other nodes. A node that follows nobody queries DHCP's servers separately. They may
// set a clock that was never confirmed in this boot, and otherwise only correct its drift.
//
// A host on the LAN can also pose as a configured server. A confirmed clock is therefore protected: chronyd ignores
// every offset above a second, and the controller decides about those as it does about DHCP's. It steps only for an
// authenticated server, or a master that an admin has made the reference. Any other master may have been misled while it
// booted. A reboot or a jump, such as an admin's `date -s`, ends the protection until the clock is confirmed again.
package clock
