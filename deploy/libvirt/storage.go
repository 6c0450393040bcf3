package libvirt

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// minDiskSize is the minimum of docs/requirements.md, in bytes. Disks are thin-provisioned.
const minDiskSize = 32 << 30

// Source is the disk image or installer ISO from which machines are created.
type Source struct {
	// Content identifies all inputs of Write.
	Content []string
	// Platform is the platform of the image and the machines, such as linux/arm64.
	Platform string
	IsISO    bool
	// Write creates the raw disk image or the ISO, with the site's configuration.
	Write func(ctx context.Context, path string) error
}

// volume returns the name of the source's volume.
func (s Source) volume() string {
	if s.IsISO {
		return digest(s.Content...) + ".iso"
	}
	return digest(s.Content...) + ".raw"
}

// diskVolume returns the name of a machine's disk. It starts with that of its source, which records the origin.
func (s Source) diskVolume(m Machine, index int) string {
	return fmt.Sprintf("%s-%s-%s.qcow2", s.volume(), m.Name, diskName(index))
}

var (
	sourceVolumeRE = regexp.MustCompile(`^[0-9a-f]{12}\.(raw|iso)$`)
	diskVolumeRE   = regexp.MustCompile(`^[0-9a-f]{12}\.(raw|iso)-.+-vd[a-z]\.qcow2$`)
)

// volumes lists the pool's contents: the machines' disks, their sources, and whatever a user has added.
type volumes struct{ disks, sources, others []string }

// isUsed reports whether a disk was created from a source. That source is then complete.
func (all volumes) isUsed(source string) bool {
	return slices.ContainsFunc(all.disks, func(disk string) bool { return strings.HasPrefix(disk, source) })
}

// openPool defines and starts the pool if necessary, and lists its volumes.
func (s Site) openPool(ctx context.Context, inv inventory) (all volumes, err error) {
	v, pool := s.virsh(), s.pool()
	if !inv.has(pool) {
		if err := v.define(ctx, "pool-define", s.poolXML()); err != nil {
			return all, err
		}
	}
	command := []string{"pool-start", pool.Name, "--build"}
	if inv.isActive(pool) {
		command = []string{"pool-refresh", pool.Name}
	}
	if _, err := v.run(ctx, "", command...); err != nil {
		return all, err
	}
	out, err := v.run(ctx, "", "vol-list", pool.Name)
	for line := range strings.Lines(out) {
		switch name, _, _ := strings.Cut(strings.TrimSpace(line), " "); { // the path follows
		case diskVolumeRE.MatchString(name):
			all.disks = append(all.disks, name)
		case sourceVolumeRE.MatchString(name):
			all.sources = append(all.sources, name)
		default:
			all.others = append(all.others, name)
		}
	}
	return all, err
}

// uploadSource writes the source into a new volume. It deletes unused sources, whose upload may have been interrupted.
func (s Site) uploadSource(ctx context.Context, stored volumes) error {
	dir, err := os.MkdirTemp("", "muster-libvirt-")
	if err != nil {
		return fmt.Errorf("create a temporary directory for the disk: %w", err)
	}
	defer os.RemoveAll(dir) // best effort: it is in the temporary directory
	pool, name := s.pool().Name, s.Source.volume()
	file := filepath.Join(dir, name)
	s.step("prepare the boot medium")
	if err := s.Source.Write(ctx, file); err != nil {
		return err
	}
	info, err := os.Stat(file)
	if err != nil {
		return err
	}
	s.step("upload to libvirt")
	unused := slices.DeleteFunc(slices.Clone(stored.sources), stored.isUsed)
	return s.virsh().runAll(ctx, append(s.deleteCommands(unused),
		[]string{"vol-create-as", pool, name, strconv.FormatInt(info.Size(), 10), "--allocation", "0", "--format", "raw"},
		[]string{"vol-upload", "--pool", pool, "--sparse", name, file}))
}

// ensureDisks creates a machine's disks if necessary, and returns their paths. The system disk is an overlay on the
// source, or empty for an ISO to install on.
func (s Site) ensureDisks(ctx context.Context, stored volumes, m Machine) (paths []string, err error) {
	sourceSize, err := s.volumeSize(ctx, s.Source.volume())
	if err != nil {
		return nil, err
	}
	for i, size := range slices.Concat([]int64{max(minDiskSize, sourceSize)}, s.ExtraDisks) {
		name := s.Source.diskVolume(m, i)
		create := []string{
			"vol-create-as", s.pool().Name, name, strconv.FormatInt(size, 10), "--allocation", "0", "--format", "qcow2",
		}
		if i == 0 && !s.Source.IsISO {
			create = append(create, "--backing-vol", s.Source.volume(), "--backing-vol-format", "raw")
		}
		if !slices.Contains(stored.disks, name) {
			if _, err := s.virsh().run(ctx, "", create...); err != nil {
				return nil, err
			}
		}
		path, err := s.volumePath(ctx, name)
		if err != nil {
			return nil, err
		}
		paths = append(paths, path)
	}
	return paths, nil
}

// volumePath returns the path by which a domain refers to a volume. With a reference to the pool, AppArmor denies access.
func (s Site) volumePath(ctx context.Context, name string) (string, error) {
	return s.virsh().run(ctx, "", "vol-path", "--pool", s.pool().Name, name)
}

// volumeSize returns a volume's capacity in bytes.
func (s Site) volumeSize(ctx context.Context, name string) (size int64, err error) {
	out, err := s.virsh().run(ctx, "", "vol-info", "--pool", s.pool().Name, name, "--bytes")
	if err != nil {
		return 0, err
	}
	_, capacity, _ := strings.Cut(out, "Capacity:")
	if _, err := fmt.Sscan(capacity, &size); err != nil {
		return 0, fmt.Errorf("read the capacity of the volume %s: %w", name, err)
	}
	return size, nil
}

func (s Site) deleteCommands(volumes []string) (commands [][]string) {
	for _, name := range volumes {
		commands = append(commands, []string{"vol-delete", "--pool", s.pool().Name, name})
	}
	return commands
}
