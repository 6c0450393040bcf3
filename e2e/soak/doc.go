// Package soak injects faults into a shop in the lab, and compares what Muster says with what a customer sees. It needs
// root, loop devices and micromamba.
//
//	make soak MACHINES=2 D=30m SEED=7
//	make soak MACHINES=1 SOAKFLAGS='-n 20'
//	make soak MACHINES=1 SOAKFLAGS='-n 2 -faults scale-to-zero=shop/till,stop-process=coredns -muster /tmp/old/muster'
//	make soak D=30m SOAKFLAGS='-faults idle'
//	make soak-kubectl MACHINES=2 D=20m
//
// # The shop
//
// The site has one master, two with a witness, or three; further machines are workers. It is set up as in
// docs/tutorials/fleet.md: `muster fleet init`, a signed bundle with an OS and docs/examples/shop, secrets in SOPS, Pod
// Security and backups. Its window stays closed, so repairs must not wait for it, and changes use --now. A client on
// the LAN makes a numbered sale every second, over HTTPS on the virtual IP. A laptop, which reaches only the relay,
// polls `muster fleet` and calls each machine.
//
// With -kubectl, the site has no bundle. Its application is e2e/fixtures/minishop, from `kubectl apply`: two tills
// behind a NodePort, and a StatefulSet that is pinned to one machine. Its releases are plain, unsigned OS images.
// Muster knows only the declared request, so the schedule omits what an owner may do on purpose. The rules are the
// same. This mode needs neither Helm, SOPS, micromamba nor the add-ons.
//
// # Faults
//
// One fault is injected at a time. Its target is drawn from the processes, ports, interfaces and objects that the site
// has at that moment, so it includes what nobody thought of. The fault is lifted once Muster reports a problem, or
// after 10 to 25 seconds if sales go on, or else when the first rule is violated. The next one follows as soon as the
// site has settled. A power cut loses unsynced writes. A bad OS image makes the tills crash on every machine that runs
// it. It is withdrawn only after the machines have rolled back and sales have returned.
//
// The seed determines the faults and their targets. The nodes are not deterministic, so the outcome may differ. Replay
// with -n: with -d, the last third of the run may begin at another fault. To add a kind of fault, extend faultKinds.
//
// # Rules
//
// Package [github.com/muster-edge/muster/e2e/soak/judge] finds these violations:
//
//  1. Sales fail for two minutes while the site is healthy, or claims an update that nobody started.
//  2. The site is not healthy, or does not sell, ten minutes after a fault was lifted. It is then power-cycled.
//  3. An acknowledged sale is missing.
//  4. An admin cannot reach a machine for two minutes, although no fault blocks the path.
//  5. A release, an OS image or new values get the wrong verdict, or the tills then lack the right secret, before or after a restart.
//
// The soak also looks inside the site after each fault, and ends the run unless:
//
//   - There is one site and one coordinator, and every node sees every other.
//   - All nodes have the same decisions, and a new one can be committed.
//   - Every node is Ready, and the API server accepts a write.
//   - An identity keeps its address, no address is reused, and there are never more masters than requested.
//   - An identity keeps its name, unless it takes over that of a former member on the same machine.
//
// Finally it checks every agent for leaks of goroutines, memory, open files and state files, compared with the newly
// settled site. No random fault restarts an agent in the last third of the run, so that leaks accumulate.
package soak
