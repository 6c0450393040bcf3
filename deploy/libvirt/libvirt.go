// Package libvirt creates and removes sites of virtual machines on the local host, using virsh. Each site has its own
// network and storage pool. A machine boots from an overlay on a disk image, or installs itself from an ISO.
//
// Each run starts from the existing resources, so it resumes an interrupted run.
package libvirt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
)

var (
	// ErrSiteMismatch means that the existing machines are not what the caller asks for.
	ErrSiteMismatch = errors.New("the site's VMs already exist")
	// ErrNameTaken means that a user's resource has a name that the site needs.
	ErrNameTaken = errors.New("was not created by Muster")
)

// Site is a site of virtual machines. Size and Down need only its name.
type Site struct {
	// Name is a DNS label. The machines are NAME-1, NAME-2 and so on.
	Name    string
	Network Network
	// Routes are those of the host, which the site's subnet must not overlap.
	Routes []Route
	// Source and Hardware apply to each new machine.
	Source Source
	Hardware

	Virsh Virsh             // nil means the system's virsh
	Step  func(name string) // called at the start of each step; may be nil
}

// Hardware describes a machine.
type Hardware struct {
	CPUs, MemoryMiB int
	// ExtraDisks are the sizes of empty disks next to the system disk, in bytes.
	ExtraDisks []int64
	UEFI, TPM  bool
	// Emulated means without KVM.
	Emulated bool
}

// HasKVM reports whether libvirt offers KVM for the source's platform.
func (s Site) HasKVM(ctx context.Context) bool {
	_, err := s.virsh().run(ctx, "", "domcapabilities", "--arch", archOf(s.Source.Platform), "--virttype", "kvm")
	return err == nil
}

// HasBooted reports whether any machine has obtained its address.
func (s Site) HasBooted(ctx context.Context) (bool, error) {
	leases, err := s.virsh().run(ctx, "", "net-dhcp-leases", s.network().Name)
	return leases != "", err
}

// Size returns the number of the site's last machine, or 0 if it has none.
func (s Site) Size(ctx context.Context) (int, error) {
	inv, err := s.virsh().inventory(ctx)
	return s.size(inv), err
}

func (s Site) size(inv inventory) (last int) {
	for i, m := range s.Machines(MaxMachines) {
		if inv.has(m.resource) {
			last = i + 1
		}
	}
	return last
}

// Up creates those of the first nodes machines that do not exist, and starts all of them. Further machines are left
// alone. If it has nothing to create and no machine comes from the source, it returns [ErrSiteMismatch], because the
// caller would mistake the site for a test of that source.
func (s Site) Up(ctx context.Context, nodes int) error {
	inv, err := s.virsh().inventory(ctx)
	if err != nil {
		return err
	}
	err = cmp.Or(inv.checkName(s.pool()), inv.checkName(s.network()))
	isComplete := true
	for _, m := range s.Machines(nodes) {
		err = cmp.Or(err, inv.checkName(m.resource))
		isComplete = isComplete && inv.has(m.resource)
	}
	if err != nil {
		return err
	}
	stored, err := s.openPool(ctx, inv)
	if err != nil {
		return err
	}
	hasSource := stored.isUsed(s.Source.volume())
	if isComplete && !hasSource {
		return fmt.Errorf("%w, with another source or accelerator (only further --nodes would get this one)", ErrSiteMismatch)
	}
	// The network comes before the slow upload, so that a concurrent run for another site sees its subnet as taken.
	if err := s.ensureNetwork(ctx, inv); err != nil {
		return err
	}
	if !hasSource {
		if err := s.uploadSource(ctx, stored); err != nil {
			return err
		}
	}
	for _, m := range s.Machines(nodes) {
		if inv.isActive(m.resource) {
			continue
		}
		s.step("start " + m.Name)
		if !inv.has(m.resource) {
			if err := s.defineMachine(ctx, stored, m); err != nil {
				return err
			}
		}
		if _, err := s.virsh().run(ctx, "", "start", m.UUID); err != nil {
			return err
		}
	}
	return nil
}

func (s Site) defineMachine(ctx context.Context, stored volumes, m Machine) (err error) {
	d := domain{Machine: m, Hardware: s.Hardware, Arch: archOf(s.Source.Platform), Network: s.network().Name}
	if d.DiskPaths, err = s.ensureDisks(ctx, stored, m); err != nil {
		return err
	}
	if s.Source.IsISO {
		if d.ISOPath, err = s.volumePath(ctx, s.Source.volume()); err != nil {
			return err
		}
	}
	return s.virsh().define(ctx, "define", d.xml())
}

// Down removes the resources that Up created, including all data on the machines' disks, and nothing else. It keeps the
// pool if a user has added volumes to it.
func (s Site) Down(ctx context.Context) error {
	v, pool := s.virsh(), s.pool()
	inv, err := v.inventory(ctx)
	if err != nil {
		return err
	}
	var commands [][]string
	for _, m := range s.Machines(MaxMachines) {
		if inv.isActive(m.resource) {
			commands = append(commands, []string{"destroy", m.UUID})
		}
		if inv.has(m.resource) {
			commands = append(commands, []string{"undefine", m.UUID, "--managed-save", "--snapshots-metadata", "--nvram"})
		}
	}
	if err := v.runAll(ctx, append(commands, s.removeNetworkCommands(inv)...)); err != nil || !inv.has(pool) {
		return err
	}
	stored, err := s.openPool(ctx, inv)
	if err != nil {
		return err
	}
	if err := v.runAll(ctx, s.deleteCommands(slices.Concat(stored.disks, stored.sources))); err != nil || len(stored.others) > 0 {
		return err
	}
	return v.runAll(ctx, [][]string{{"pool-destroy", pool.Name}, {"pool-delete", pool.Name}, {"pool-undefine", pool.Name}})
}

func (s Site) virsh() Virsh {
	if s.Virsh != nil {
		return s.Virsh
	}
	return systemVirsh
}

func (s Site) step(name string) {
	if s.Step != nil {
		s.Step(name)
	}
}
