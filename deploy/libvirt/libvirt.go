// Package libvirt creates and removes a site of virtual machines on the local host, using virsh. Each machine has its
// own overlay on a shared base disk. The site has its own network and storage pool.
//
// Each run starts from the existing resources, so it resumes an interrupted run.
package libvirt

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
)

// diskSize is the minimum of docs/requirements.md. Disks are thin-provisioned.
const diskSize = "32G"

var (
	// ErrSiteMismatch means that the existing machines have a different image or configuration.
	ErrSiteMismatch = errors.New("the existing VMs use a different image, configuration or accelerator")
	// ErrNameTaken means that a user's resource has a name that the site needs.
	ErrNameTaken = errors.New("was not created by Muster")
)

// Site is a site of virtual machines.
type Site struct {
	// Content identifies all inputs of the base disk. Different content means a different site.
	Content []string
	// Platform is the platform of the image and the machines, such as linux/arm64. Down does not need it.
	Platform string
	// CPUs and MemoryMiB apply to each new machine.
	CPUs, MemoryMiB int
	// Emulated makes new machines run without KVM.
	Emulated bool
	// Disk builds the base disk as a raw file.
	Disk func(ctx context.Context, path string) error

	Virsh Virsh             // nil means the system's virsh
	Step  func(name string) // called at the start of each step; may be nil
}

// HasKVM reports whether libvirt offers KVM for the site's platform.
func (s Site) HasKVM(ctx context.Context) bool {
	_, err := s.virsh().run(ctx, "", "domcapabilities", "--arch", archOf(s.Platform), "--virttype", "kvm")
	return err == nil
}

// HasBooted reports whether any machine has obtained its address.
func (s Site) HasBooted(ctx context.Context) (bool, error) {
	leases, err := s.virsh().run(ctx, "", "net-dhcp-leases", network.Name)
	return leases != "", err
}

// Up creates and starts the given number of machines, skipping work that is already done. Additional machines are left
// alone.
func (s Site) Up(ctx context.Context, nodes int) error {
	v := s.virsh()
	inv, err := v.inventory(ctx)
	if err != nil {
		return err
	}
	err = cmp.Or(inv.checkName(pool), inv.checkName(network))
	for _, m := range Machines(nodes) {
		err = cmp.Or(err, inv.checkName(m.resource))
	}
	if err != nil {
		return err
	}
	if !inv.has(pool) {
		s.step("create the storage pool")
		if err := v.define(ctx, "pool-define", poolXML()); err != nil {
			return err
		}
	}
	stored, err := v.openPool(ctx, inv)
	if err != nil {
		return err
	}
	base, err := s.ensureBaseVolume(ctx, stored)
	if err != nil {
		return err
	}
	if !inv.has(network) {
		s.step("create the network")
		if err := v.define(ctx, "net-define", networkXML()); err != nil {
			return err
		}
	}
	if !inv.isActive(network) {
		if _, err := v.run(ctx, "", "net-start", network.Name); err != nil {
			return err
		}
	}
	for _, m := range Machines(nodes) {
		if err := s.ensureMachine(ctx, inv, stored, m, base); err != nil {
			return err
		}
	}
	return nil
}

// ensureMachine creates and starts a machine if necessary.
func (s Site) ensureMachine(ctx context.Context, inv inventory, stored volumes, m Machine, base string) (err error) {
	if inv.isActive(m.resource) {
		return nil
	}
	v, disk := s.virsh(), m.Name+".qcow2"
	s.step("start " + m.Name)
	if !slices.Contains(stored.disks, disk) {
		if _, err := v.run(ctx, "", "vol-create-as", pool.Name, disk, diskSize, "--allocation", "0", "--format", "qcow2",
			"--backing-vol", base, "--backing-vol-format", "raw"); err != nil {
			return err
		}
	}
	if !inv.has(m.resource) {
		d := domain{Machine: m, Arch: archOf(s.Platform), CPUs: s.CPUs, MemoryMiB: s.MemoryMiB, Emulated: s.Emulated}
		// Refer to the disk by path. With a pool and volume reference, AppArmor denies access to it.
		if d.Disk, err = v.run(ctx, "", "vol-path", "--pool", pool.Name, disk); err != nil {
			return err
		}
		if err := v.define(ctx, "define", d.xml()); err != nil {
			return err
		}
	}
	_, err = v.run(ctx, "", "start", m.UUID)
	return err
}

// ensureBaseVolume returns the name of the base volume. It recreates the volume unless an overlay uses it, because an
// earlier upload may have been interrupted.
func (s Site) ensureBaseVolume(ctx context.Context, stored volumes) (string, error) {
	sum := sha256.New()
	for _, part := range s.Content {
		fmt.Fprintf(sum, "%d %s", len(part), part)
	}
	name := "muster-" + hex.EncodeToString(sum.Sum(nil))[:12] + ".raw"
	switch {
	case len(stored.disks) > 0 && !slices.Contains(stored.bases, name):
		return "", ErrSiteMismatch
	case len(stored.disks) > 0:
		return name, nil
	}
	dir, err := os.MkdirTemp("", "muster-libvirt-")
	if err != nil {
		return "", fmt.Errorf("create a temporary directory for the disk: %w", err)
	}
	defer os.RemoveAll(dir) // best effort: it is in the temporary directory
	file := filepath.Join(dir, "disk.raw")
	if err := s.Disk(ctx, file); err != nil {
		return "", err
	}
	info, err := os.Stat(file)
	if err != nil {
		return "", err
	}
	s.step("upload the disk to libvirt")
	size := strconv.FormatInt(info.Size(), 10)
	commands := append(deleteCommands(stored.bases),
		[]string{"vol-create-as", pool.Name, name, size, "--allocation", "0", "--format", "raw"},
		[]string{"vol-upload", "--pool", pool.Name, "--sparse", name, file})
	return name, s.virsh().runAll(ctx, commands)
}

// Down removes the resources that Up created, including all data on the machines' disks, and nothing else. It keeps the
// pool if a user has added volumes to it.
func (s Site) Down(ctx context.Context) error {
	v := s.virsh()
	inv, err := v.inventory(ctx)
	if err != nil {
		return err
	}
	var commands [][]string
	for _, m := range Machines(MaxMachines) {
		if inv.isActive(m.resource) {
			commands = append(commands, []string{"destroy", m.UUID})
		}
		if inv.has(m.resource) {
			commands = append(commands, []string{"undefine", m.UUID, "--managed-save", "--snapshots-metadata", "--nvram"})
		}
	}
	if inv.isActive(network) {
		commands = append(commands, []string{"net-destroy", network.Name})
	}
	if inv.has(network) {
		commands = append(commands, []string{"net-undefine", network.Name})
	}
	if err := v.runAll(ctx, commands); err != nil || !inv.has(pool) {
		return err
	}
	stored, err := v.openPool(ctx, inv)
	if err != nil {
		return err
	}
	if err := v.runAll(ctx, deleteCommands(slices.Concat(stored.disks, stored.bases))); err != nil || len(stored.others) > 0 {
		return err
	}
	return v.runAll(ctx, [][]string{{"pool-destroy", pool.Name}, {"pool-delete", pool.Name}, {"pool-undefine", pool.Name}})
}

func deleteCommands(volumes []string) (commands [][]string) {
	for _, name := range volumes {
		commands = append(commands, []string{"vol-delete", "--pool", pool.Name, name})
	}
	return commands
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
