package soak

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/lab"
)

// dropPackets returns an injection that drops what matches any of the iptables rules in a network namespace, before NAT.
func dropPackets(namespace string, rules ...string) func(context.Context, *undoStack) error {
	return func(ctx context.Context, lift *undoStack) error {
		// The open file keeps the namespace, so the rules can be deleted even if their pod is gone by then.
		pinned, err := os.Open(namespace)
		if err != nil {
			return err
		}
		lift.push(func(context.Context) error { return pinned.Close() })
		iptables := func(ctx context.Context, verb, rule string) error {
			return lab.InNetNS(fmt.Sprintf("/proc/self/fd/%d", pinned.Fd()), func() error {
				return process.Run(ctx, "iptables", strings.Fields("--wait -t raw "+verb+" "+rule+" -j DROP")...)
			})
		}
		for _, rule := range rules {
			if err := iptables(ctx, "--insert", rule); err != nil {
				return err
			}
			lift.push(func(ctx context.Context) error { return iptables(ctx, "--delete", rule) })
		}
		return nil
	}
}

// listeningPorts returns the fixed ports of the unconnected sockets in a table such as /proc/net/tcp.
func listeningPorts(table string) (ports []int) {
	const firstEphemeralPort = 32768
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 3 || !strings.HasSuffix(fields[2], ":0000") {
			continue
		}
		_, digits, _ := strings.Cut(fields[1], ":")
		if port, err := strconv.ParseUint(digits, 16, 16); err == nil && port < firstEphemeralPort {
			ports = append(ports, int(port))
		}
	}
	return ports
}

// dropPort drops a machine's packets to a port on which anything in the site listens.
func (s *soak) dropPort(ctx context.Context) (faults []fault, err error) {
	programs, err := s.programs(ctx)
	if err != nil {
		return nil, err
	}
	type port struct {
		protocol string
		number   int
	}
	ports := map[port]bool{{"tcp", tillPort}: true} // a NAT rule, without a socket
	for _, p := range programs {
		for _, file := range []string{"tcp", "tcp6", "udp", "udp6"} {
			table, _ := os.ReadFile(p.dirs[0] + "/net/" + file) // the process may have exited
			for _, number := range listeningPorts(string(table)) {
				ports[port{strings.TrimSuffix(file, "6"), number}] = true
			}
		}
	}
	rows, err := s.Status(ctx)
	for _, row := range rows {
		for p := range ports {
			match := fmt.Sprintf(" ! -d %s -p %s --dport %d", serverAddr, p.protocol, p.number) // the relay is on 443 too
			faults = append(faults, fault{
				target: fmt.Sprintf("%s/%d/%s", row.Name, p.number, p.protocol), blocks: workers(rows),
				needsBundle: p.number == frontPort || p.number == storePort,
				inject:      dropPackets(row.NetNS, "PREROUTING"+match, "OUTPUT"+match),
			})
		}
	}
	return faults, err
}

// workers returns the machines that have no connection to the relay, and so depend on the LAN for an admin's requests.
func workers(rows []lab.NodeStatus) (machines []string) {
	for _, row := range rows {
		if !row.Role.IsMaster() {
			machines = append(machines, row.Name)
		}
	}
	return machines
}

// dropInterface drops all packets on an interface of a machine or a pod. Setting it down would also delete its routes
// and neighbours, which lifting the fault would not bring back.
func (s *soak) dropInterface(ctx context.Context) (faults []fault, err error) {
	rows, err := s.Status(ctx)
	if err != nil {
		return nil, err
	}
	drop := func(owner, namespace, device string) fault {
		return fault{target: owner + "/" + device, inject: dropPackets(namespace, "PREROUTING -i "+device, "OUTPUT -o "+device)}
	}
	isListed := map[string]bool{} // by network namespace
	for _, row := range rows {
		id, err := os.Readlink(row.NetNS)
		if err != nil {
			return nil, err
		}
		isListed[id] = true
		addresses, err := s.Exec(ctx, row.Name, "ip", "-4", "-oneline", "address")
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(addresses) {
			device := strings.Fields(line)[1]
			f := drop(row.Name, row.NetNS, device)
			if device == "eth0" {
				f.blocks = []string{row.Name}
			}
			faults = append(faults, f)
		}
	}
	programs, err := s.programs(ctx)
	for _, p := range programs {
		namespace := p.dirs[0] + "/ns/net"
		namesOnePod := len(p.dirs) == 1
		if id, err := os.Readlink(namespace); err == nil && !isListed[id] && namesOnePod {
			isListed[id] = true
			f := drop(p.machine+"/"+p.name, namespace, "eth0")
			f.needsBundle = p.isApplication()
			faults = append(faults, f)
		}
	}
	return faults, err
}

// filterClients makes every machine lose the packets of the LAN's clients, while the machines still reach each other.
func (s *soak) filterClients(context.Context) (faults []fault, err error) {
	client, err := s.SwitchAddr()
	for target, command := range map[string]struct{ format, add, remove string }{
		"drop":   {"iptables --wait %s FORWARD -i eth0 -s %s -j DROP", "--insert", "--delete"},
		"reject": {"iptables --wait %s FORWARD -i eth0 -s %s -j REJECT", "--insert", "--delete"},
		"route":  {"ip route %s blackhole %s", "add", "delete"},
	} {
		run := func(ctx context.Context, machine, verb string) error {
			_, err := s.Exec(ctx, machine, strings.Fields(fmt.Sprintf(command.format, verb, client))...)
			return err
		}
		faults = append(faults, fault{target: target, inject: func(ctx context.Context, lift *undoStack) error {
			for _, machine := range s.machines() {
				if err := run(ctx, machine, command.add); err != nil {
					return err
				}
				lift.push(func(ctx context.Context) error { return run(ctx, machine, command.remove) })
			}
			return nil
		}})
	}
	return faults, err
}

func (s *soak) cutUplink(context.Context) ([]fault, error) {
	router, err := s.SwitchNetNS()
	inject := dropPackets(router, "PREROUTING ! -s "+laptopAddr+" -d "+serverAddr, "OUTPUT -s "+serverAddr+" ! -d "+laptopAddr)
	return []fault{{blocks: s.machines(), inject: inject}}, err
}

func (s *soak) unplugCable(context.Context) ([]fault, error) {
	return s.onEachMachine(cutsOff, func(ctx context.Context, machine string, lift *undoStack) error {
		lift.push(s.Heal)
		return s.Link(ctx, machine, lab.LinkChange{Down: new(true)})
	}), nil
}

func (s *soak) flapLink(context.Context) ([]fault, error) {
	return s.onEachMachine(cutsOff, func(ctx context.Context, machine string, _ *undoStack) error {
		for _, isDown := range slices.Repeat([]bool{true, false}, 10) {
			if err := s.Link(ctx, machine, lab.LinkChange{Down: &isDown}); err != nil {
				return err
			}
			if err := process.Sleep(ctx, time.Second); err != nil {
				return err
			}
		}
		return nil
	}), nil
}

func (s *soak) degradeLink(context.Context) (faults []fault, err error) {
	for _, loss := range []float64{5, 15, 30} {
		for _, delay := range []time.Duration{10 * time.Millisecond, 50 * time.Millisecond, 200 * time.Millisecond} {
			degrade := func(ctx context.Context, machine string, lift *undoStack) error {
				lift.push(s.Heal)
				return s.Link(ctx, machine, lab.LinkChange{Loss: &loss, Delay: &delay})
			}
			for _, f := range s.onEachMachine(cutsOff, degrade) {
				f.target += fmt.Sprintf("/%g%%/%s", loss, delay)
				faults = append(faults, f)
			}
		}
	}
	return faults, nil
}

// partition splits the machines in two. "n1|n2+n3" drops frames in both directions, and "n1>n2+n3" only those of n1.
func (s *soak) partition(ctx context.Context) (faults []fault, err error) {
	rows, err := s.Status(ctx)
	splits := map[string]func(context.Context, ...[]string) error{"|": s.Partition, ">": s.PartitionOneWay}
	for subset := 1; subset < 1<<len(rows)-1; subset++ {
		sides := make([][]string, 2)
		for i, row := range rows {
			side := subset >> i & 1
			sides[side] = append(sides[side], row.Name)
		}
		for sign, split := range splits {
			faults = append(faults, fault{
				target: strings.Join(sides[0], "+") + sign + strings.Join(sides[1], "+"), blocks: workers(rows),
				inject: func(ctx context.Context, lift *undoStack) error {
					lift.push(s.Heal)
					return split(ctx, sides...)
				},
			})
		}
	}
	return faults, err
}
